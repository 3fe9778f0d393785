package harness

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/dashboard"
)

var (
	//go:embed page/page.html
	pageHTML string
	//go:embed page/page.css
	pageStyle string
	//go:embed page/page.js
	pageScript string
)

var pageTemplate = template.Must(template.New("page").Funcs(template.FuncMap{
	"style":  func() template.CSS { return template.CSS(dashboard.TimelineStyle() + pageStyle) },
	"script": func() template.JS { return template.JS(dashboard.TimelineScript() + pageScript) },
}).Parse(pageHTML))

// WriteHTML writes the report as a self-contained HTML page.
func (r *Report) WriteHTML(w io.Writer) error {
	return pageTemplate.Execute(w, r.page())
}

// page is the data for the HTML template. Times used by the script are in milliseconds.
type page struct {
	Title, Summary string
	OK             bool
	Broken         []string
	Meta           Meta
	Facts          []fact
	Notices        []string
	Counts         Counts
	Verdicts       []pageVerdict
	Calls, Gaps    []pageMeasure
	Schedule       []Step
	Replay         string
	Data           pageData
}

// fact is one row of the description of the run.
type fact struct{ Name, Value string }

type pageVerdict struct {
	Verdict
	Guarantee Guarantee
	Evidence  [][]passage
}

// passage is a part of a violation message: plain text, or a time that links to the timeline.
type passage struct {
	Text string
	At   float64
	Is   bool // the passage is a time
}

type pageMeasure struct {
	Name, What          string
	N                   int
	P50, P99, Max       string
	Bound               string
	Values              []float64 // ms, at most a few hundred
	P50MS, P99MS, MaxMS float64
	BoundMS             float64
}

// pageData is the input of page.js.
type pageData struct {
	Nodes   []string     `json:"nodes"`
	Length  float64      `json:"length"`
	Keys    []pageKey    `json:"keys"`
	Faults  []pageFault  `json:"faults"`
	Leaders []pageLeader `json:"leaders"`
	Rate    pageRate     `json:"rate"`
	Gauges  []pageGauge  `json:"gauges"`
	Marks   []pageMark   `json:"marks"`
}

type pageKey struct {
	Name   string    `json:"name"`
	Wanted bool      `json:"wanted"`
	Runs   []pageRun `json:"runs"`
}

type pageRun struct {
	Node  int     `json:"n"` // -1 for a client with its own session
	Proc  string  `json:"p"`
	Token uint64  `json:"t"`
	From  float64 `json:"a"`
	To    float64 `json:"b"`
	End   string  `json:"e"`
}

type pageFault struct {
	Name  string   `json:"name"`
	Nodes []int    `json:"nodes"`
	Keys  []string `json:"keys,omitempty"`
	From  float64  `json:"a"`
	To    float64  `json:"b"`
	Text  string   `json:"text"`
	Order bool     `json:"order"` // an operator action or an HTTP fault, which excuses no delay
}

type pageLeader struct {
	Node int     `json:"n"`
	At   float64 `json:"a"`
}

// pageRate counts calls per interval by return time, or by call time if they never returned.
type pageRate struct {
	Step      float64 `json:"step"`
	Done      []int   `json:"done"`
	Refused   []int   `json:"refused"`
	Uncertain []int   `json:"uncertain"`
}

type pageGauge struct {
	Node       int     `json:"n"`
	At         float64 `json:"a"`
	Goroutines int     `json:"g"`
	Handles    int     `json:"h"`
	Memory     float64 `json:"m"` // MiB
}

type pageMark struct {
	At   float64 `json:"a"`
	Key  string  `json:"key"`
	Text string  `json:"text"`
}

func ms(d time.Duration) float64 {
	return float64(d.Round(10*time.Microsecond)) / float64(time.Millisecond)
}

func (r *Report) page() page {
	h := r.History.indexed()
	p := page{
		Title: fmt.Sprintf("%s, seed %d", h.Meta.Name, h.Meta.Seed), Summary: r.Summary(), OK: r.OK(), Meta: h.Meta,
		Counts: Count(h), Schedule: r.Schedule, Replay: r.Replay, Facts: h.facts(),
	}
	if h.Meta.Setup != nil {
		p.Notices = h.Meta.Setup.notices()
	}
	for _, v := range r.Verdicts {
		pv := pageVerdict{Verdict: v, Guarantee: PromiseOf(v.Check)}
		for _, f := range v.Faults {
			passages := instants(f)
			pv.Evidence = append(pv.Evidence, passages)
			if i := slices.IndexFunc(passages, func(p passage) bool { return p.Is }); i >= 0 {
				key, _, _ := strings.Cut(f, ": ")
				p.Data.Marks = append(p.Data.Marks, pageMark{At: passages[i].At, Key: key, Text: v.Check + ": " + f})
			}
		}
		if !v.OK {
			p.Broken = append(p.Broken, pv.Guarantee.Name)
		}
		p.Verdicts = append(p.Verdicts, pv)
	}
	for _, m := range h.Calls() {
		p.Calls = append(p.Calls, pageMeasureOf(m))
	}
	for _, m := range h.Gaps() {
		p.Gaps = append(p.Gaps, pageMeasureOf(m))
	}
	h.fill(&p.Data)
	if omitted := r.omittedKeys(); len(omitted) > 0 {
		p.Data.Keys = slices.DeleteFunc(p.Data.Keys, func(k pageKey) bool { return omitted[k.Name] })
		p.Notices = append(p.Notices, fmt.Sprintf(omittedNotice, len(omitted)))
	}
	return p
}

// facts describes the run and its environment.
func (h *History) facts() []fact {
	all := []fact{
		{"nodes", fmt.Sprintf("%d (%s)", len(h.Meta.Nodes), strings.Join(h.Meta.Nodes, ", "))},
		{"seed", fmt.Sprint(h.Meta.Seed)},
		{"duration", h.Meta.Length.Round(time.Millisecond).String()},
		{"bounds", fmt.Sprintf("TTL %v, election %v, commits and overhead %v", h.Meta.Bounds.TTL, h.Meta.Bounds.Election, h.Meta.Bounds.Slack)},
	}
	if len(h.activity) > 0 {
		all = append(all, fact{"Go client", h.activity.String()})
	}
	s := h.Meta.Setup
	if s == nil {
		return all
	}
	var timing []string
	for _, name := range slices.Sorted(maps.Keys(s.Timing)) {
		timing = append(timing, "--"+name+" "+s.Timing[name])
	}
	all = append(all,
		fact{"started", s.Began.Format(time.RFC3339)},
		fact{"nemesis", strings.Join(s.Nemesis, ", ")},
		fact{"network", s.Network},
		fact{"machine", s.Machine},
		fact{"tested version", s.Tested},
		fact{"binary", s.Binary},
		fact{"harness version", s.Version},
		fact{"node flags", strings.Join(timing, " ")},
		fact{"command", strings.Join(s.Command, " ")},
	)
	if s.Stopped {
		all = append(all, fact{"stopped", "early"})
	}
	return all
}

// anInstant matches a time in a violation message. The page links only times that follow one
// of these words.
var anInstant = lazyregexp.New(`\b(?:at|from|until|since) ((?:\d+h)?(?:\d+m)?\d+(?:\.\d+)?(?:ms|µs|s))\b`)

// instants splits text into passages at the times in it.
func instants(text string) (all []passage) {
	from := 0
	for _, m := range anInstant().FindAllStringSubmatchIndex(text, -1) {
		d, err := time.ParseDuration(text[m[2]:m[3]])
		if err != nil {
			continue
		}
		all = append(all, passage{Text: text[from:m[2]]}, passage{Text: text[m[2]:m[3]], At: ms(d), Is: true})
		from = m[3]
	}
	return append(all, passage{Text: text[from:]})
}

// mostValues is the maximum number of values drawn for one measure.
const mostValues = 400

func pageMeasureOf(m Measure) pageMeasure {
	last := m.Took[len(m.Took)-1]
	p := pageMeasure{
		Name: m.Name, What: m.What, N: len(m.Took), P50: short(m.Quantile(0.5)), P99: short(m.Quantile(0.99)), Max: short(last),
		P50MS: ms(m.Quantile(0.5)), P99MS: ms(m.Quantile(0.99)), MaxMS: ms(last), BoundMS: ms(m.Bound),
	}
	if m.Bound > 0 {
		p.Bound = short(m.Bound)
	}
	for i := range min(len(m.Took), mostValues) {
		p.Values = append(p.Values, ms(m.Took[i*len(m.Took)/min(len(m.Took), mostValues)]))
	}
	return p
}

// short formats a duration with three significant digits.
func short(d time.Duration) string {
	switch {
	case d >= 100*time.Second:
		return d.Round(time.Second).String()
	case d >= time.Second:
		return fmt.Sprintf("%.3g s", d.Seconds())
	case d >= time.Millisecond:
		return fmt.Sprintf("%.3g ms", float64(d)/float64(time.Millisecond))
	}
	return fmt.Sprintf("%.3g µs", float64(d)/float64(time.Microsecond))
}

// fill converts the history into the input of the script.
func (h *History) fill(d *pageData) {
	d.Nodes, d.Length = h.Meta.Nodes, ms(h.Meta.Length)
	end := func(t time.Duration) float64 { return ms(min(t, h.Meta.Length)) }
	for _, key := range slices.Concat(h.Meta.Bounds.Wanted, h.unwanted()) {
		k := pageKey{Name: key, Wanted: slices.Contains(h.Meta.Bounds.Wanted, key), Runs: []pageRun{}}
		for _, r := range h.runsOf(key) {
			node := slices.Index(d.Nodes, strings.TrimPrefix(r.Node, "exec-"))
			k.Runs = append(k.Runs, pageRun{Node: node, Proc: r.Proc, Token: r.Token, From: ms(r.Start), To: end(r.Stop), End: r.End})
		}
		d.Keys = append(d.Keys, k)
	}
	for _, w := range h.Windows {
		if w.isStartOrEnd() {
			continue
		}
		f := pageFault{Name: w.Fault, Nodes: []int{}, Keys: w.Keys, From: ms(w.From), To: end(w.To), Text: w.Text, Order: !w.disturbs()}
		for _, n := range w.Nodes {
			f.Nodes = append(f.Nodes, slices.Index(d.Nodes, n))
		}
		d.Faults = append(d.Faults, f)
	}
	for _, e := range h.log() {
		if e.Type == eventLeader {
			d.Leaders = append(d.Leaders, pageLeader{Node: slices.Index(d.Nodes, HostOf(e.Node)), At: ms(e.At)})
		}
	}
	for _, g := range h.Gauges {
		d.Gauges = append(d.Gauges, pageGauge{Node: slices.Index(d.Nodes, g.Node), At: ms(g.At), Goroutines: g.Goroutines, Handles: g.Handles, Memory: float64(g.Memory) / (1 << 20)})
	}
	d.Rate = h.rate()
}

// unwanted returns, sorted, the keys that ran but are not in Bounds.Wanted.
func (h *History) unwanted() (keys []string) {
	for _, k := range h.keys() {
		if !slices.Contains(h.Meta.Bounds.Wanted, k) && len(h.runsOf(k)) > 0 {
			keys = append(keys, k)
		}
	}
	return keys
}

// rate counts calls per second, or per longer interval in a long history.
func (h *History) rate() pageRate {
	step := time.Second
	for h.Meta.Length/step > 600 {
		step *= 2
	}
	n := int(h.Meta.Length/step) + 1
	r := pageRate{Step: ms(step), Done: make([]int, n), Refused: make([]int, n), Uncertain: make([]int, n)}
	for _, o := range h.Ops {
		at := o.Return
		if at == Never {
			at = o.Call
		}
		i := min(int(at/step), n-1)
		switch o.Outcome {
		case OK:
			r.Done[i]++
		case Uncertain:
			r.Uncertain[i]++
		default:
			r.Refused[i]++
		}
	}
	return r
}
