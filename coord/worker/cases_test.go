package worker_test

import "testing"

// testCase is a subtest that runs against its own cluster.
type testCase struct {
	name string
	test func(t *testing.T, w *world)
}

func runSubtests(t *testing.T, cases []testCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { bubble(t, c.test) })
	}
}
