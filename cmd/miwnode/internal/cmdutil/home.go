package cmdutil

import "github.com/miwnode/miwnode/internal/userfile"

// ExpandHome is [userfile.ExpandHome].
var ExpandHome = userfile.ExpandHome
