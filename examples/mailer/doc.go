// Command mailer is the program of docs/quickstart.md, and has one singleton.
package main
