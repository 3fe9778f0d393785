package crontab

import (
	"path"
	"slices"
	"strings"
)

// shellWords are the reserved words and builtins of the shells in SearchesPath that can begin a
// command.
var shellWords = strings.Fields(`. : alias autoload bg bind break builtin caller case cd chdir command
	compgen complete continue coproc declare dirs disown echo emulate enable eval exec exit export false
	fc fg for foreach function getopts hash help history if integer jobs kill let local logout mapfile
	nocorrect noglob popd print printf pushd pwd read readarray readonly repeat return select set setopt
	shift shopt source test time times trap true type typeset ulimit umask unalias unset unsetopt until
	wait whence while zmodload`)

// SearchesPath reports whether shell is known to look for the first word of the command in PATH.
func (e Entry) SearchesPath(shell string) bool {
	first, args := cutField(e.Command)
	if slices.Contains(shellWords, first) || strings.HasPrefix(args, "()") {
		return false
	}
	switch path.Base(shell) {
	case "sh", "ash", "dash", "ksh", "zsh":
		return true
	case "bash":
		return e.Getenv("BASH_ENV") == "" // that file may set PATH and define functions
	}
	return false
}
