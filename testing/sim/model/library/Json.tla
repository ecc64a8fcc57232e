-------------------------------- MODULE Json --------------------------------
\* The sequence of the values in a file with one JSON value per line. TLC 2.15
\* does not have this module yet; it takes the operator from Json.java.
ndJsonDeserialize(path) == CHOOSE values : TRUE
=============================================================================
