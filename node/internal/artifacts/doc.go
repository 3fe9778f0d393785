// Package artifacts copies the code of workers between members. The code is not in the log, so a
// node spreads it to a majority of the voters, fetches what it lacks, and hands it over before it stops.
package artifacts
