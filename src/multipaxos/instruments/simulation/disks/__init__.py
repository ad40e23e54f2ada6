"""Simulated disks: an abstract one, and a file system for the real storage code to run on."""
