"""The recipes' base classes: common options, and which thread or task owns a lease."""
