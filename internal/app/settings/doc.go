// Package settings reads the configuration of a node, for "miwnode start" and for
// miwnode.FromEnv.
//
// Each setting is a flag, an environment variable MIW_<FLAG> and a key of the config file.
// The flag overrides the variable, which overrides the file. [Resolve] merges them, and a
// [Builder] parses and validates the result.
package settings
