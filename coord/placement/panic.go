package placement

import "github.com/miwnode/miwnode/internal/base/usercode"

// PanicError is the error of an [Assigner] that panicked. Package coord uses the
// same type for a run or a Prepare function that panicked. Its field Value is the value of the
// panic, which Unwrap returns if it is an error, and Stack is the stack of the goroutine.
type PanicError = usercode.PanicError
