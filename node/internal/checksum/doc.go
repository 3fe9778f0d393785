// Package checksum summarizes a replica so that nodes can detect divergence.
package checksum
