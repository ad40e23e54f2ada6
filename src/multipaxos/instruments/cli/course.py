"""``multipaxos course``: begin your own multi-Paxos, or grade a class's."""

from typing import Any

import click

from multipaxos.cli.parameters import (
    directory_option,
    file_option,
    number_option,
    refuse_options,
    seconds_option,
)


@click.command(short_help="Write your own multi-Paxos in six milestones, or grade a class.")
@click.argument("words", metavar="[start LANGUAGE|grade FOLDER]", nargs=-1)
@click.option(
    "--points",
    metavar="LIST",
    help="The milestones to grade and their points, such as 1=10,2=10,3=30. Default: all six.",
)
@click.option(
    "--seed", metavar="TEXT", default="1", help="Grade with other runs than students see."
)
@number_option(
    "--runs",
    within=(1, 10**9),
    help="The number of runs for each workload. Default: the milestone's.",
)
@click.option(
    "--command",
    metavar="LINE",
    help="Run this in each student's folder. Default: their server.py or server.js.",
)
@seconds_option(
    "--timeout",
    default=10.0,
    help="How long a node may take to start, or for one event. Default: 10.",
)
@seconds_option(
    "--time-limit",
    default=1800.0,
    help="How long one milestone of one student may take. Default: 1800.",
)
@click.option("--one", is_flag=True, help="FOLDER is the hand-in of one student.")
@click.option(
    "--layout",
    metavar="NAME",
    help="Whose each file is: moodle, blackboard, canvas, gradescope, plain, or a template such as "
    "'{student}_{file}'. Default: what the names show, if they leave no doubt.",
)
@click.option("--dry-run", is_flag=True, help="List each student's files, and grade nobody.")
@file_option("--csv", help="Write the grades to FILE, for a spreadsheet.")
@directory_option(
    "--gradescope",
    help="Write DIR/STUDENT/results.json for Gradescope; with --one, DIR/results.json.",
)
def course(words: tuple[str, ...], **options: Any) -> None:
    """
    List the milestones of the course.

    "start python" or "start javascript" writes a starter into the current folder.

    "grade FOLDER" attacks each student's server. FOLDER is a folder or a zip file, as a learning
    platform exports it. The options are for grading. Students' programs run unconfined, with all
    your rights: grade in a container or on a spare machine.
    """
    from multipaxos.instruments.cli.course_run import run_course

    if words[:1] != ("grade",):
        refuse_options(options, "{option} is only for 'course grade FOLDER'.")
    if options["one"]:
        refuse_options(["layout"], "{option} does not go with --one: leave out one of the two.")
    run_course(words, options)
