package dashboard

import (
	"regexp"
	"strings"
)

// TimelineStyle returns the theme and the styles of the timeline, for a page that must be a
// single file.
func TimelineStyle() string { return concat("css/theme.css", "css/timeline.css") }

// TimelineScript returns the timeline and its dependencies as one module. Code that is appended
// to it can use their exports.
func TimelineScript() string {
	return imports.ReplaceAllString(concat("lib/format.js", "lib/dom.js", "timeline/paint.js", "timeline/timeline.js"), "")
}

var imports = regexp.MustCompile(`(?m)^import .*\n`)

func concat(names ...string) string {
	var all strings.Builder
	for _, name := range names {
		content, err := files.ReadFile("static/" + name)
		if err != nil {
			panic(err) // the files are embedded
		}
		all.Write(content)
	}
	return all.String()
}
