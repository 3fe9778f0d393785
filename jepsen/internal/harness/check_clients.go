package harness

const clientsCheck = "client-recovery"

// checkClients checks that the calls of the Go clients outlast the faults, and that after the
// faults no grant is left without work and all work resumes.
func checkClients(h *History) Verdict {
	return NewVerdict(clientsCheck, h.activity[countLeases]+h.activity[countWorkloads], h.found(clientsCheck))
}
