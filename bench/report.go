//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// rate names the only figure with a ratio for which more is better.
const rate = "per s"

// Figures whose names end like this have no ratio.
const (
	allKept  = "all leases kept" // a sample is 1 or 0
	received = "quota received, %"
)

// table collects the samples of one case. A column is a product or a fleet size.
type table struct {
	name, about      string
	columns, figures []string // in the order of their first sample
	samples          map[cell][]float64
}

type cell struct{ column, figure string }

func (t *table) add(column, figure string, value float64) {
	if !slices.Contains(t.columns, column) {
		t.columns = append(t.columns, column)
	}
	if !slices.Contains(t.figures, figure) {
		t.figures = append(t.figures, figure)
	}
	if t.samples == nil {
		t.samples = map[cell][]float64{}
	}
	t.samples[cell{column, figure}] = append(t.samples[cell{column, figure}], value)
}

// ratio returns how many times worse a cell is than that of the first column, or 0 if the two
// cannot be compared.
func (t *table) ratio(c cell) float64 {
	base, value := median(t.samples[cell{t.columns[0], c.figure}]), median(t.samples[c])
	switch {
	case c.column == t.columns[0] || base == 0 || value == 0, strings.HasSuffix(c.figure, allKept), strings.HasSuffix(c.figure, received):
		return 0
	case c.figure == rate:
		return base / value
	}
	return value / base
}

func (t *table) print(w io.Writer, asJSON bool) error {
	switch {
	case len(t.columns) == 0:
		return nil
	case asJSON:
		return t.printJSON(w)
	}
	tw := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintf(tw, "%s: %s\n", t.name, t.about)
	for _, column := range t.columns {
		fmt.Fprint(tw, "\t", column)
	}
	for _, figure := range t.figures {
		fmt.Fprint(tw, "\n  ", figure)
		for _, column := range t.columns {
			fmt.Fprint(tw, "\t", t.format(cell{column, figure}))
		}
	}
	fmt.Fprint(tw, "\n\n")
	return tw.Flush()
}

func (t *table) format(c cell) string {
	if len(t.samples[c]) == 0 {
		return "-"
	}
	if strings.HasSuffix(c.figure, allKept) {
		kept := slices.DeleteFunc(slices.Clone(t.samples[c]), func(v float64) bool { return v == 0 })
		return fmt.Sprintf("%d of %d", len(kept), len(t.samples[c]))
	}
	value := median(t.samples[c])
	text := fmt.Sprintf("%.3g", value)
	if value >= 100 {
		text = fmt.Sprintf("%.0f", value)
	}
	if ratio := t.ratio(c); ratio != 0 {
		text += fmt.Sprintf(" (%.2f×)", ratio)
	}
	return text
}

// printJSON prints a line for each cell.
func (t *table) printJSON(w io.Writer) error {
	for _, column := range t.columns {
		for _, figure := range t.figures {
			c := cell{column, figure}
			if len(t.samples[c]) == 0 {
				continue
			}
			err := json.NewEncoder(w).Encode(struct {
				Case    string    `json:"case"`
				Column  string    `json:"column"`
				Figure  string    `json:"figure"`
				Median  float64   `json:"median"`
				Ratio   float64   `json:"ratio,omitempty"`
				Samples []float64 `json:"samples"`
			}{t.name, column, figure, median(t.samples[c]), t.ratio(c), t.samples[c]})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// median returns the median of values, or 0 if there are none.
func median(values []float64) float64 {
	n := len(values)
	if n == 0 {
		return 0
	}
	values = slices.Sorted(slices.Values(values))
	return (values[(n-1)/2] + values[n/2]) / 2
}
