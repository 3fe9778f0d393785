//go:build ignore

// This file turns cmd/miwnode into a program that writes its man pages. The build script adds it to
// a copy of that package, so that neither the binary nor go.mod depends on cobra/doc's Markdown
// converter. Its arguments are the output directory and the version.
package main

import (
	"log"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
)

func init() {
	root := newRoot(process{lookupEnv: os.LookupEnv})
	root.DisableAutoGenTag = true
	root.Long += "\n\n" + exitCodesHelp
	if err := writeManPages(root, os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

// writeManPages writes a page for cmd and for each command below it.
func writeManPages(cmd *cobra.Command, dir, version string) error {
	cmd.Long = toMarkdown(cmd.Long)
	cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
		_, usage := pflag.UnquoteUsage(f)
		f.Usage = escapeMarkdown(usage)
	})
	// Like the help, a page lists the global flags only if its command calls a node.
	if cmd.Parent() == cmd.Root() {
		_, calls := clientGroups[cmd.GroupID]
		cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) { f.Hidden = !calls && cmd.Name() != "exec" })
	}
	var page strings.Builder
	if err := doc.GenMan(cmd, &doc.GenManHeader{Source: "miwnode " + version, Manual: "miwnode manual"}, &page); err != nil {
		return err
	}
	name := strings.ReplaceAll(cmd.CommandPath(), " ", "-") + ".1"
	if err := os.WriteFile(filepath.Join(dir, name), []byte(page.String()), 0o644); err != nil {
		return err
	}
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			if err := writeManPages(sub, dir, version); err != nil {
				return err
			}
		}
	}
	return nil
}

// toMarkdown converts help text to the Markdown that cobra/doc expects. A paragraph with indented
// lines is a table or an example, and keeps its layout.
func toMarkdown(help string) string {
	paragraphs := strings.Split(help, "\n\n")
	for i, p := range paragraphs {
		if strings.Contains("\n"+p, "\n ") {
			paragraphs[i] = "```\n" + p + "\n```"
		} else {
			paragraphs[i] = escapeMarkdown(p)
		}
	}
	return strings.Join(paragraphs, "\n\n")
}

var markup = regexp.MustCompile("[\\\\`*_<>\\[\\]#]")

func escapeMarkdown(text string) string { return markup.ReplaceAllString(text, `\$0`) }
