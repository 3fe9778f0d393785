package main

import "github.com/spf13/cobra"

func (a *app) membershipCommands() []*cobra.Command { return nil }
