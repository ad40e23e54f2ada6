"""A manual edit of the newest users' file wins, even if it restores an earlier file's content."""

from multipaxos.configuration.user_editions import edition_of, with_new_stamp

ANN = '[users.ann]\nwrite = ["a"]\n'
CAROL = '[users.carol]\nwrite = ["c"]\n'


def test_removing_the_newest_user_by_hand_revokes_that_user() -> None:
    first = with_new_stamp(ANN, old_text="", now_milliseconds=1)
    second = with_new_stamp(first + CAROL, old_text=first, now_milliseconds=2)
    # What the servers replicate once the second file has replaced the first.
    shared = edition_of(second).superseding(edition_of(first).file)
    modified_at = 3
    edited = edition_of(second.replace(CAROL, ""), modified_at)

    assert edited.is_newer_than(shared)

    shared = edited.superseding(shared)
    assert not any(
        edition.is_newer_than(shared) for edition in (edited, *map(edition_of, (first, second)))
    )
