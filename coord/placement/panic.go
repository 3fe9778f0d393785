package placement

import "fmt"

// PanicError is the error of an [Assigner] that panicked. Package coord uses the
// same type for a run or a Prepare function that panicked.
type PanicError struct {
	Value any
	Stack []byte // of the panicking goroutine
}

func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }

// Unwrap returns the panic's value when it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}
