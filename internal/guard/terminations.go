package guard

import "github.com/miwnode/miwnode/internal/hook/termwatch"

// terminations counts the times that a guard process has got SIGTERM or SIGINT.
type terminations = termwatch.Counter
