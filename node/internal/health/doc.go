// Package health detects what keeps a member from doing its part: a failing disk, a lack of CPU,
// blocked connections, a wrong clock, or a replica that differs from the others. It reports those
// problems, and transfers leadership away from a node that cannot lead.
package health
