// Package openfiles reports the limit on open files, which the listeners divide.
package openfiles
