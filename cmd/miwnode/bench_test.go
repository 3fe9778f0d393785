package main

import "testing"

func TestProcess_Bench(t *testing.T) {
	newCLI(t).run("bench", "--cells", "pairs/leader", "--runs", "1", "--duration", "100ms").ends(0).shows("PER S", "pairs/leader", " ms")
}
