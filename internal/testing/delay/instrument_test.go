package delay

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestInstrument_ListsAreCurrent(t *testing.T) {
	if _, err := Instrument("../../.."); err != nil {
		t.Fatal(err)
	}
	for _, list := range []*[]string{&packages, &delayedMethods, &deadlineFuncs} {
		current := *list
		*list = append(current, "renamed")
		if _, err := Instrument("../../.."); !strings.Contains(fmt.Sprint(err), "renamed") {
			t.Errorf("%v: got %v, want an error about the last entry", *list, err)
		}
		*list = current
	}
}

func TestRewrite(t *testing.T) {
	const want = `package lease
func (m *Holder) maintain() {
	m.wg.Go(func() {LONG m.propose(ctx, _delay.Before("a.go:3:34 lease.Holder.maintain.func", 3000000000, op)) })
	go m.renew()SHORT
	select {
	case <-a:SHORT
		<-bSHORT
	}
}
func (m *Holder) renew() {LONG
	select {
	case <-a:
	default:
	}
	go func() {LONG}()LONG
	m.wg.Wait()LONG
}`
	src := regexp.MustCompile(`LONG|SHORT|_delay.*(op)\)`).ReplaceAllString(want, "$1")
	got, err := rewrite("a.go", src, map[string]bool{})
	got = regexp.MustCompile(`; _delay.At\("[^"]+", 3000000000\);`).ReplaceAllString(got, "LONG")
	got = regexp.MustCompile(`; _delay.At\("[^"]+", 10000000\);`).ReplaceAllString(got, "SHORT")
	if got = strings.Replace(got, importDecl, "", 1); got != want {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}
