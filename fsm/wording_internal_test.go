package fsm

// FormerFormats exposes the table of reworded refusals to the tests.
var FormerFormats = formerFormats
