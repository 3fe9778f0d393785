//go:build !race

package coord_test

var scale = 1
