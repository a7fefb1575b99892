"""Tests of the judges and the plans, on histories that are written out here."""
