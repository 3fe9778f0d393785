//go:build !race

package worker_test

var scale = 1
