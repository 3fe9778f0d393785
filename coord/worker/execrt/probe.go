package execrt

import (
	"bytes"
	"debug/elf"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/coord/worker"
)

// maxFirstLine is how much of a script's first line the kernel reads.
const maxFirstLine = 256

// machines lists the ELF machine types that each GOARCH can run. For other architectures, the
// check is left to the kernel.
var machines = map[string][]elf.Machine{
	"amd64": {elf.EM_X86_64, elf.EM_386},
	"arm64": {elf.EM_AARCH64, elf.EM_ARM},
}

// utf16Starts are the first bytes of a script in UTF-16: a byte order mark, or #!.
var utf16Starts = []string{"\xff\xfe", "\xfe\xff", "#\x00!\x00", "\x00#\x00!"}

// checkExecutable returns an error if inspection shows that this machine cannot run f.
func checkExecutable(f *os.File) error {
	head := make([]byte, maxFirstLine)
	n, err := f.ReadAt(head, 0)
	if err != nil && err != io.EOF {
		return worker.Errorf(worker.TypeLoadFailed, "read command: %w", err)
	}
	head = head[:n]
	switch {
	case n == 0:
		return worker.Errorf(worker.TypeNotExecutable, "command is an empty file")
	case bytes.HasPrefix(head, []byte("#!")):
		return checkScript(head[2:])
	case bytes.HasPrefix(head, []byte("\uFEFF")):
		return worker.Errorf(worker.TypeNotExecutable, "script starts with a byte order mark, but must start with #!; save it as UTF-8 without the mark")
	case slices.ContainsFunc(utf16Starts, func(start string) bool { return bytes.HasPrefix(head, []byte(start)) }):
		return worker.Errorf(worker.TypeNotExecutable, "script is in UTF-16; save it as UTF-8 without a byte order mark")
	case bytes.HasPrefix(head, []byte(elf.ELFMAG)):
		return checkELF(f)
	case bytes.HasPrefix(head, []byte("\x00asm")):
		return worker.Errorf(worker.TypeNotExecutable, "command is a WebAssembly module; use runtime wasm")
	}
	return worker.Errorf(worker.TypeNotExecutable, "command is neither an ELF executable nor a script; a script starts with #! and the path of its interpreter")
}

// checkScript checks a script's interpreter. line is the text after the #!.
func checkScript(line []byte) error {
	line, _, _ = bytes.Cut(line, []byte("\n"))
	name, _, _ := strings.Cut(strings.TrimLeft(string(line), " \t"), " ")
	name, _, _ = strings.Cut(name, "\t")
	switch bare, isDOS := strings.CutSuffix(name, "\r"); {
	case isDOS:
		return worker.Errorf(worker.TypeNotExecutable, "script's first line ends with CR LF, so its interpreter would be %q instead of %q", name, bare)
	case name == "":
		return worker.Errorf(worker.TypeNotExecutable, "script names no interpreter after #!")
	}
	return checkInterpreter("interpreter", name)
}

// checkELF checks that an ELF file is an executable for this machine.
func checkELF(f *os.File) error {
	e, err := elf.NewFile(f)
	if err != nil {
		return worker.Errorf(worker.TypeNotExecutable, "executable is corrupt or truncated: %w", err)
	}
	if known := machines[runtime.GOARCH]; known != nil && !slices.Contains(known, e.Machine) {
		return worker.Errorf(worker.TypeNotExecutable, "executable is for another architecture (%v); this node is %s", e.Machine, runtime.GOARCH)
	}
	if e.Type != elf.ET_EXEC && e.Type != elf.ET_DYN {
		return worker.Errorf(worker.TypeNotExecutable, "file is not an executable (ELF type %v)", e.Type)
	}
	for _, p := range e.Progs {
		if p.Type != elf.PT_INTERP || p.Filesz > maxFirstLine {
			continue
		}
		name := make([]byte, p.Filesz)
		if _, err := p.ReadAt(name, 0); err != nil {
			return worker.Errorf(worker.TypeNotExecutable, "executable is corrupt or truncated: %w", err)
		}
		return checkInterpreter("loader", strings.TrimRight(string(name), "\x00"))
	}
	return nil
}

// checkInterpreter checks that a script interpreter or ELF loader exists and is executable.
func checkInterpreter(what, path string) error {
	st, err := os.Stat(path)
	if err != nil {
		return worker.Errorf(worker.TypeNotExecutable, "command's %s %q is not on this node: %w", what, path, err)
	}
	if !st.Mode().IsRegular() || st.Mode()&0o111 == 0 {
		return worker.Errorf(worker.TypeNotExecutable, "command's %s %q is not executable", what, path)
	}
	return nil
}
