// Package nodebatch lets the HTTP API hand a node several commands or keep-alives at once. It adds
// nothing to package node, or to api.Node, which is an interface that users implement.
package nodebatch

// Of returns the batch methods of a *node.Node, which package api declares, and nil for any other
// value. It is set when package node is imported.
var Of func(node any) any
