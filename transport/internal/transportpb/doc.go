// Package transportpb holds the messages of the handshake. It is not for applications.
package transportpb
