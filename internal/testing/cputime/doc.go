// Package cputime measures the CPU time of a benchmark that mostly waits.
package cputime
