// Package repotest checks the repository as a whole: its structure, documentation and version.
package repotest
