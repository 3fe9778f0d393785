// Package spreadtest checks that work is spread over the replicas after starts, deploys and faults.
// It has only tests.
package spreadtest
