// Package access follows the credentials of the cluster port. It passes reloaded keys on to gossip,
// and warns about an open port, a wrong secret and expiring certificates.
package access
