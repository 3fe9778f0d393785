package main

import "github.com/spf13/cobra"

func (a *app) healthCommands() []*cobra.Command { return nil }

// healthAddr returns the setting --health-addr.
func (b *builder) healthAddr() string { return b.text("health-addr") }
