"""Simulated disks: a simple model, and a file system for the real storage code to run on."""
