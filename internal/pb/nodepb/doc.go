// Package nodepb holds the messages that nodes exchange. It is not for applications.
package nodepb
