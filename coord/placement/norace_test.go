//go:build !race

package placement_test

const scale = 1
