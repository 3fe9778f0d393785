package node

// Seams is the former name of [TestHooks].
//
// Deprecated: Use [TestHooks].
type Seams = TestHooks

// SetSeams is the former name of [SetTestHooks].
//
// Deprecated: Use [SetTestHooks].
func SetSeams(c *Config, h TestHooks) { SetTestHooks(c, h) }

// Step is the former name of [Failpoint].
//
// Deprecated: Use [Failpoint].
type Step = Failpoint

// KeepAliveAnswer is the former name of [KeepAliveResponse].
//
// Deprecated: Use [KeepAliveResponse].
type KeepAliveAnswer = KeepAliveResponse

// ErrFolderInUse is the former name of [ErrDataDirInUse].
//
// Deprecated: Use [ErrDataDirInUse].
var ErrFolderInUse = ErrDataDirInUse

// ErrFolderDamaged is the former name of [ErrDataDirDamaged].
//
// Deprecated: Use [ErrDataDirDamaged].
var ErrFolderDamaged = ErrDataDirDamaged

// ErrFolderNewer is the former name of [ErrDataDirNewer].
//
// Deprecated: Use [ErrDataDirNewer].
var ErrFolderNewer = ErrDataDirNewer

// ErrFolderCopied is the former name of [ErrDataDirCopied].
//
// Deprecated: Use [ErrDataDirCopied].
var ErrFolderCopied = ErrDataDirCopied
