package wasmrt

import "syscall"

// execMemoryDenied reports whether the process may not make memory executable. The engine then
// falls back to its interpreter, and has no API that says so.
func execMemoryDenied() bool {
	page, err := syscall.Mmap(-1, 0, 1, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return false
	}
	defer syscall.Munmap(page)
	return syscall.Mprotect(page, syscall.PROT_READ|syscall.PROT_EXEC) != nil
}
