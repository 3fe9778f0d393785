//go:build !race

package placement_test

var scale = 1
