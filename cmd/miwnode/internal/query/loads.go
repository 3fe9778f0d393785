package query

import (
	"io"
	"slices"

	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/cli"
)

// loadTable is a table with a column LOAD, which it omits for a group without loads.
type loadTable struct {
	*cli.Table
	column   int
	measured bool
}

func newLoadTable(out io.Writer, measured bool, heading ...string) loadTable {
	column := slices.Index(heading, "LOAD")
	if !measured {
		heading = slices.Delete(heading, column, column+1)
	}
	return loadTable{cli.NewTable(out, heading...), column, measured}
}

// Row adds a row, which always has a cell for the load.
func (t loadTable) Row(cells ...any) {
	if !t.measured {
		cells = slices.Delete(cells, t.column, t.column+1)
	}
	t.Table.Row(cells...)
}

// loadText formats a load, or returns "" for one that has not been measured.
func loadText(load *float64) string {
	if load == nil {
		return ""
	}
	return meter.Format(*load)
}
