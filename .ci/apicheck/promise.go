package main

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
)

// promise is the content of api.txt.
type promise struct {
	total int // of the exported names, documented or not
	names []string
}

func parsePromise(text string) (p promise, err error) {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if total, ok := strings.CutPrefix(line, "total "); ok {
			if p.total, err = strconv.Atoi(total); err != nil {
				return p, err
			}
		} else if line != "" && line[0] != '#' {
			p.names = append(p.names, line)
		}
	}
	return p, nil
}

// problems returns how the names that the module and its adapters export differ from p.
func (p promise) problems(module, adapters map[string]bool) (all []string) {
	for _, name := range p.names {
		if !module[name] && !adapters[name] {
			all = append(all, name+" is promised, but not exported")
		}
	}
	if len(module) != p.total {
		all = append(all, fmt.Sprintf("the module exports %d names, not %d: unexport what no other package needs, and then change the total", len(module), p.total))
	}
	return all
}

// covers reports whether a message of apidiff is about a promised name. A method that is added to an
// interface counts if the interface has promised methods, because users then implement it.
func (p promise) covers(change string) bool {
	subject, what, _ := strings.Cut(change, ": ")
	subject, _, _ = strings.Cut(subject, ", method set of")
	name, inSubdirectory := strings.CutPrefix(strings.NewReplacer("(*", "", ")", "").Replace(subject), "./")
	if !inSubdirectory {
		name = path.Base(root) + "." + name
	}
	if what == "added" {
		owner := name[:strings.LastIndex(name, ".")+1]
		return slices.ContainsFunc(p.names, func(n string) bool { return strings.HasPrefix(n, owner) })
	}
	return slices.Contains(p.names, name)
}
