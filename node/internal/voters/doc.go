// Package voters decides which members vote: whom to promote, demote or remove, and
// when to transfer leadership.
package voters
