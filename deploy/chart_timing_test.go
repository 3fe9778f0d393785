package deploy

import (
	"fmt"
	"strings"
	"testing"
)

func TestChart_WaitsCoverTheStop(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		"":                "45s 60s 95",
		"lifecycle: null": "45s 60s 95",
		"lifecycle: {preStop: {sleep: {seconds: 1}}}":  "45s 60s 95",
		"lifecycle: {preStop: {sleep: {seconds: 55}}}": "95s 110s 145",

		"env: [{name: MIW_AUTO_RECOVER, value: 2m}]":     "45s 2m 95",
		"env: [{name: MIW_DRAIN_TIMEOUT}]":               "45s 60s 95",
		"env: [{name: MIW_DRAIN_TIMEOUT, value: 0s}]":    "45s 60s 95",
		"env: [{name: MIW_DRAIN_TIMEOUT, value: 1m30s}]": "105s 120s 155",
		"env: [{name: MIW_KILL_TIMEOUT, value: 6500ms}]": "47s 62s 97",

		"args: [start, --drain-timeout, 0.5h, --kill-timeout=10s]":                        "1820s 1835s 1870",
		`command: [sh, -c, "exec miwnode start --drain-timeout '50s'"]`:                   "65s 80s 115",
		"args: [start, --drain-timeout=1m]\nenv: [{name: MIW_DRAIN_TIMEOUT, value: 40s}]": "75s 90s 125",
		"args: [start, --drain-timeout=1m]\nterminationGracePeriodSeconds: 30":            "75s 90s 30",
		"args: [start, --config=miw.yaml, --drain-timeout=30s, --kill-timeout=5s]":        "45s 60s 95",

		// Only the grace period limits these.
		"lifecycle: {preStop: {exec: {command: [sleep, '20']}}}":                          "100s 115s 95",
		"lifecycle: {preStop: {httpGet: {port: 80}}}\nterminationGracePeriodSeconds: 200": "205s 220s 200",
		"env: [{name: MIW_KILL_TIMEOUT, valueFrom: {fieldRef: {fieldPath: a}}}]":          "100s 115s 95",
		"env: [{name: MIW_CONFIG, value: miw.yaml}]":                                      "100s 115s 95",
		"args: [start, --config, miw.yaml]":                                               "100s 115s 95",
		"args: [start, --drain-timeout=$(DRAIN)]":                                         "100s 115s 95",
	} {
		o := render(t, "shop", "persistence: {enabled: false}\n"+values)
		env := o.env()
		got := fmt.Sprintf("%s %s %d", env["MIW_BOOTSTRAP_GRANT_DELAY"], env["MIW_AUTO_RECOVER"], *o.pod().Spec.TerminationGracePeriodSeconds)
		if got != want {
			t.Errorf("%s: the grant delay, the wait for a recovery and the grace period are %s, want %s", values, got, want)
		}
	}
}

func TestChart_QuorumWait(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		"":                                            "60s 155",
		"terminationGracePeriodSeconds: null":         "60s 155",
		"terminationGracePeriodSeconds: 95":           "60s 95",
		"terminationGracePeriodSeconds: 0":            "60s 0",
		"env: [{name: MIW_QUORUM_WAIT, value: 0s}]":   "0s 95",
		"env: [{name: MIW_QUORUM_WAIT, value: 2m}]":   "2m 215",
		"env: [{name: MIW_DRAIN_TIMEOUT, value: 1m}]": "60s 185",
		"persistence: {enabled: false}":               "95",
	} {
		o := render(t, "shop", values)
		if got := strings.TrimSpace(fmt.Sprintln(o.env()["MIW_QUORUM_WAIT"], *o.pod().Spec.TerminationGracePeriodSeconds)); got != want {
			t.Errorf("%s: the wait and the grace period are %s, want %s", values, got, want)
		}
	}
}

func TestChart_NullMinReadySeconds(t *testing.T) {
	t.Parallel()
	if got := render(t, "shop", "minReadySeconds: null").StatefulSet.Spec.MinReadySeconds; got != 40 {
		t.Errorf("got %d, want the default", got)
	}
}
