package apiclient

import (
	"cmp"
	"fmt"
	"strconv"
)

// WatchVariable turns off the watches of sessions if it is false.
const WatchVariable = "MIW_WATCH"

// WatchDisabled parses the value of WatchVariable, which may be empty.
func WatchDisabled(value string) (bool, error) {
	watch, err := strconv.ParseBool(cmp.Or(value, "true"))
	if err != nil {
		return false, fmt.Errorf("%s is %q: it must be true or false", WatchVariable, value)
	}
	return !watch, nil
}
