// Package openfiles reports the process's limit on open files, from which the listeners derive
// their connection limits.
package openfiles
