/* Automatic recovery. C1 to C7 are the conditions and plain numbers the rules in README.md, which also describes the scope.
   Sets of nodes and of generations are bit masks. Nodes 0 to 2 form generation 0, and node 3 is an empty replacement. */
#define N 4
#define G 3
#define BIT(n) (1 << (n))
#define IN(n, set) (((set) >> (n)) & 1)
#define ADD(n, set) set = set | BIT(n)
#define DEL(n, set) set = set & ~BIT(n)
#define WITHIN(a, b) (((a) & ~(b)) == 0)
#define COUNT(set) (IN(0, set) + IN(1, set) + IN(2, set))
#define EACH(i, count) for (i : 0 .. count - 1)

/* A scenario sets these. */
#ifndef VOTERS
#define VOTERS 1                         /* the voters of generation 0 */
#endif
#ifndef STOPS
#define STOPS 0                          /* nodes that may crash, or be unlisted and drain */
#endif
#ifndef RETURNS
#define RETURNS 0                        /* nodes that may start again with their data */
#endif
#ifndef REPLACED
#define REPLACED 0                       /* nodes at whose address an empty node may start */
#endif
#ifndef STARTS
#define STARTS 2                         /* the bound on both kinds of start */
#endif
#ifndef STALE
#define STALE 0                          /* nodes whose DNS answer may lag */
#endif
#ifndef LATE
#define LATE 0                           /* nodes that may receive one more entry of generation 0 */
#endif
#ifndef JOINS
#define JOINS 0                          /* nodes that may be admitted when empty */
#endif
#ifndef HIDDEN
#define HIDDEN 0                         /* nodes that may be unlisted and keep running: the declaration is false */
#endif
#ifndef OLDER
#define OLDER 0                          /* members without the setting, which raise no tokens after a start */
#endif
#ifndef MISSES
#define MISSES 0                         /* the successors that a replaced node may fail to reach: the assumption is false */
#endif
#ifndef NET
#define NET LOSSY                        /* the network at the start */
#endif
#ifndef DROP
#define DROP 0                           /* the condition or rule to drop */
#endif
#ifndef FIND
#define FIND 0                           /* the one failure or event to search for, instead of all failures */
#endif
#define RULE(r) (DROP != r)

mtype = {
  LOSSY,                                 /* any message may be lost, so a poll reaches only those that must respond */
  HEALS,                                 /* the same, but WHOLE before the first bar ends */
  ONE_WAY,                               /* the same, but a leader is always heard */
  WHOLE,                                 /* every running node responds */
  FILTERED,                              /* LOSSY, and the name lists no node that fails its probes */

  STOPPED, RUNNING,                      /* values of MISSES */

  TWO_OWNERS, LOWER_TOKEN, TWO_RECOVERIES, LOG_LOST, NEEDLESS, STATE_LOST, OLD_GRANTS,
  RECOVERY, SECOND_RECOVERY, RESUMPTION, GIVING_WAY, RENEWAL,

  NO_LOOKUP, NO_SELF, NO_RESPONSE, NO_SAME_ANSWER, NO_LEADER_CHECK, NO_SILENCE, NO_MINORITY, NO_REPLACEMENT, NO_COVERAGE,
  NO_WAIT, NO_RESTART, NO_PROMISES, VOLATILE, REPORT_FIRST, NO_ABORT, NO_SECOND_POLL, ATTEMPT_WAITS, ANY_RELEASE, EARLY_TIMEOUT,
  ADOPT_DISCARDS, ORPHAN_DISCARDS, EARLY_BAR, NO_FLOOR, JOIN_ENDS, PROVISIONAL_WINS, NO_GIVING_WAY, ANY_EARLIER,
  START_CONFIRMED, PROMISER_CONFIRMED, RELEASE_CONFIRMS, NO_POLL, WAITS_CONTINUE, IGNORE_PROMISES, NO_RETURN_FLOOR,
  FORGETS, SKIP_SILENT, ANY_ANSWER, NO_RETURN_WAIT, SAME_GENERATION
};

mtype net = NET;
byte up = 15, draining, starts;
byte listed = (NET == FILTERED -> 7 : 15);
byte view[N];                            /* a node's DNS answer */

#define EMPTY G
byte gen[N];                             /* durable: a node's generation, or EMPTY */
byte last[N];                            /* durable: its log, as twice the number of its state's generation plus the index */
byte granted[N];                         /* durable: the number of the latest generation that it knows to have granted */
byte voters = VOTERS;                    /* a recovered generation has one voter, its initiator */
byte confirmed = 7;                      /* volatile: nodes that have served or been served since their start and their last promise */
byte waited, timedOut;                   /* volatile: nodes for which the conditions have held, or the initiator is gone, for D */
byte cleared;                            /* volatile: nodes whose answer has not changed for D */
byte outdated;                           /* durable: nodes that have seen a generation later than their own */

#define OPEN 0
#define ABANDONED G
byte promised, initiator[N];             /* durable */
byte outcome[N];                         /* of the promised attempt: OPEN, ABANDONED or its generation */
byte survivors[N], todo[N], polled;      /* volatile: an initiator's attempt */
byte returning;                          /* volatile: initiators under rule 16 */

byte gens = 1, number[G + 1];            /* generations are ordered by the wall clock */
bool bar[G];                             /* a generation must serve for a tick before it grants */
byte grantedIn[G];                       /* as granted, in its leader's state */

/* Ghost variables. */
byte holders;                            /* generations with a valid lease, which may outlive all their nodes */
byte below[G], overtaken;                /* generations whose token counter is below that of g, or below a granted token */
byte newest;                             /* the latest generation that has granted */
byte replaced;                           /* unconfirmed nodes that have started after being unlisted */
byte had[N];                             /* the log that a node must still have */
bool quorumLost;                         /* generation 0 has at some time had no running majority */

/* Functions of the above, which derive sets after each step. */
byte nodes[G + 1];                       /* the running nodes of a generation */
byte leaders;                            /* nodes that can win an election */
byte met, deserted;                      /* nodes for which the conditions hold, or the initiator is gone */
byte best;                               /* nodes that see no better log */
byte behind, opposed;                    /* nodes beside a running one of a later generation, or beside any objection of rule 13 */
byte unopposed;                          /* unconfirmed leaders whose poll satisfies rule 15 */
byte yielding, superseded;               /* nodes that may restart empty for an earlier, or a later generation */

hidden byte i, j, seen, set, ok, same;

mtype found;
#define NEVER(failure, cond) found = ((!FIND || FIND == failure) && (cond) -> failure : 0); assert(!found)
#define REACH(event, cond) NEVER(event, FIND && (cond))

#define MAJORITY(set) (2 * COUNT((set) & voters & nodes[0]) > COUNT(VOTERS))
#define ELECTABLE(set) ((set) & voters & (MAJORITY(set) -> up : up & ~nodes[0]))
#define SERVES(g) (leaders & confirmed & nodes[g])
#define NUMBER(n) number[gen[n]]
#define VOUCHED(n) (confirmed & nodes[gen[n]])
#define INITIATES(n) (survivors[n] != 0)

inline lookUp(n) {
  if
  :: view[n] != listed && RULE(NO_RESTART) -> DEL(n, waited); DEL(n, cleared)                             /* 1 */
  :: else
  fi;
  view[n] = listed
}

/* survey evaluates what node i would learn from a poll. */
inline survey() {
  seen = (net == WHOLE -> up : up & (view[i] | BIT(i)));
  same = true;
  ADD(i, best);
  ADD(i, unopposed);
  EACH(j, N) {
    ok = IN(j, promised) && (outcome[j] == OPEN || outcome[j] != gen[i]) && RULE(IGNORE_PROMISES) &&      /* 13 */
      !(IN(i, returning) && initiator[j] == i && outcome[j] == OPEN) ||
      NUMBER(j) > NUMBER(i) || gen[j] != gen[i] && IN(j, confirmed);
    if
    :: IN(j, seen & view[i]) ->
      same = same && view[j] == view[i];
      best = best & ~((last[j] > last[i] || last[j] == last[i] && j < i) << i);
      unopposed = unopposed & ~((ok && RULE(SKIP_SILENT)) << i)
    :: else
    fi;
    if
    :: IN(j, up) ->
      opposed = opposed | ok << i;
      behind = behind | (NUMBER(j) > NUMBER(i)) << i;
      ok = IN(j, leaders) && NUMBER(j) < NUMBER(i) && granted[i] < NUMBER(i) &&                           /* 11 */
        (NUMBER(j) >= granted[i] || !RULE(ANY_EARLIER)) && RULE(NO_GIVING_WAY);
      yielding = yielding | ok << i;
      ok = NUMBER(j) > NUMBER(i) && (granted[j] == NUMBER(j) || !RULE(PROVISIONAL_WINS));                 /* 10 */
      ok = ok || NUMBER(j) > NUMBER(i) && !IN(i, confirmed) && granted[i] < NUMBER(i) && granted[i] == granted[j];
      superseded = superseded | (ok && !IN(i, promised)) << i
    :: else
    fi
  }
  ok = WITHIN(view[i], up) && (IN(i, view[i]) && same || !RULE(ANY_ANSWER));                              /* 15 */
  unopposed = unopposed & ~(!ok << i);

  /* Without C2, the voters may be listed and cut off. */
  set = seen & view[i] & (RULE(NO_RESPONSE) -> 15 : ~VOTERS) | BIT(i);
  ok = (IN(i, view[i]) || !RULE(NO_SELF)) &&                                                              /* C1 */
    (WITHIN(view[i], up) || !RULE(NO_RESPONSE)) && (same || !RULE(NO_SAME_ANSWER)) &&                     /* C2 */
    (net != ONE_WAY || !leaders || !RULE(NO_LEADER_CHECK)) &&                                             /* C3 */
    (WITHIN(seen & voters, view[i] | BIT(i)) || !RULE(NO_SILENCE)) &&                                     /* C4 */
    (!ELECTABLE(set) || !RULE(NO_MINORITY)) &&                                                            /* C5 */
    (IN(3, view[i]) || !RULE(NO_REPLACEMENT)) &&                                                          /* C6 */
    !(OLDER & view[i]) && (!OLDER || !RULE(NO_COVERAGE));                                                 /* C2, C7 */
  met = met | ok << i;
  ok = IN(i, promised) && !INITIATES(i) && WITHIN(view[i], up) && !IN(initiator[i], seen);                /* 6 */
  deserted = deserted | ok << i
}

inline derive() {
  EACH(i, G + 1) { nodes[i] = 0 }
  EACH(i, N) {
    nodes[gen[i]] = nodes[gen[i]] | up & BIT(i);
    if
    :: !IN(i, STALE) -> lookUp(i)
    :: else
    fi
  }
  leaders = ELECTABLE(~promised);
  quorumLost = quorumLost || !MAJORITY(up);
  met = 0; deserted = 0; best = 0; behind = 0; opposed = 0; unopposed = 0; yielding = 0; superseded = 0;
  EACH(i, N) {
    if
    :: IN(i, up & ~nodes[EMPTY]) -> survey()
    :: else
    fi
  }
  waited = waited & (RULE(NO_RESTART) -> met : up);                                                       /* 1 */
  unopposed = unopposed & (leaders | returning) & ~confirmed;
  replaced = replaced & ~confirmed & ~nodes[EMPTY];
  timedOut = timedOut & deserted; cleared = cleared & up
}

inline promise(n, to) {
  ADD(n, promised); initiator[n] = to;
  confirmed = confirmed & ~(RULE(PROMISER_CONFIRMED) << n)                                                /* 12 */
}

inline release(n) { DEL(n, promised); initiator[n] = 0; outcome[n] = OPEN }

/* finish ends the attempt of n, if it has one. */
inline finish(n, result) {
  EACH(j, N) { outcome[j] = (IN(j, promised) && initiator[j] == n && outcome[j] == OPEN -> result : outcome[j]) }
  if
  :: INITIATES(n) -> release(n)
  :: else
  fi;
  survivors[n] = 0; todo[n] = 0; DEL(n, polled); DEL(n, returning)
}

inline stop(n) {
  finish(n, ABANDONED);
  if
  :: !RULE(VOLATILE) -> release(n)                                                                        /* 3 */
  :: else
  fi;
  DEL(n, up); DEL(n, draining); DEL(n, confirmed)
}

inline move(n, g) { gen[n] = g; DEL(n, outdated); DEL(n, voters); DEL(n, confirmed); release(n) }

inline discard(n) { finish(n, ABANDONED); move(n, EMPTY); last[n] = 0; had[n] = 0; granted[n] = 0 }

/* raiseFloor continues the tokens of g above the wall clock, which runs faster than any counter. */
inline raiseFloor(g) {
  below[g] = BIT(gens) - 1;
  EACH(j, G) { DEL(g, below[j]) }
  DEL(g, overtaken)
}

/* resume lets a leader serve in its generation. A confirmed member vouches for its tokens. */
inline resume(n) {
  if
  :: !VOUCHED(n) && !IN(n, OLDER) && RULE(NO_RETURN_FLOOR) -> raiseFloor(gen[n]);                         /* 14 */
    grantedIn[gen[n]] = NUMBER(n); granted[n] = NUMBER(n) /* higher tokens count as a first grant */
  :: else
  fi;
  ADD(n, confirmed)
}

/* One tick is D, the drain time, the longest TTL, the bar and the longest lag of a DNS answer. */
inline tick() {
  timedOut = deserted; cleared = up & (cleared | ~returning);
  EACH(i, G) {
    holders = holders & ~(!SERVES(i) << i); /* a leader renews until its last instant */
    bar[i] = bar[i] && !SERVES(i)
  }
  EACH(i, N) {
    waited = waited | (IN(i, met) && (!INITIATES(i) || !RULE(ATTEMPT_WAITS))) << i;                       /* 5 */
    lookUp(i);
    if
    :: IN(i, draining) -> stop(i)
    :: else
    fi
  }
  skip
}

inline commit(n) {
  REACH(SECOND_RECOVERY, gen[n] == 1 && last[n] < 2 * number[1]);
  REACH(RENEWAL, IN(n, returning) && gens > 1);
  NEVER(NEEDLESS, !quorumLost && NET != HEALS && !IN(n, returning));
  NEVER(TWO_RECOVERIES, (SERVES(1) & ~draining) && !IN(n, draining));
  EACH(i, N) { NEVER(LOG_LOST, IN(i, survivors[n]) && had[i] > last[n] && !IN(n, draining)) }
  number[gens] = gens + 1;
  finish(n, gens); move(n, gens); gens++;
  ADD(n, voters); ADD(n, confirmed);
  last[n] = 2 * NUMBER(n); had[n] = last[n]; grantedIn[gen[n]] = granted[n];
  bar[gen[n]] = RULE(EARLY_BAR);                                                                          /* 8 */
  if
  :: RULE(NO_FLOOR) -> raiseFloor(gen[n])                                                                 /* 9 */
  :: else -> ADD(gen[n], overtaken)      /* the survivor may lack the last grant */
  fi
}

#define me _pid
#define MY(set) IN(me, set)
#define WAS_REPLACED (replaced & nodes[gen[me]] || MISSES)
#define RESUMES (MY(leaders & ~confirmed) && (!MY(outdated) || VOUCHED(me) || !RULE(FORGETS)))            /* 15 */
/* The assumption: if a later generation exists, a replaced leader sees it or has seen it. */
#define REACHES (gen[me] == gens - 1 || MY(behind | outdated) || MISSES)
#define ASKS(n) (IN(me, todo[n] & up & ~promised) && !(IN(n, returning) && MY(confirmed)))
#define ADMITS(g) (MY(nodes[EMPTY] & JOINS) && SERVES(g))

active [N] proctype node() {
  byte k;
  atomic {
    if
    :: me == 0 -> d_step {
        EACH(i, 3) { last[i] = 2; had[i] = 2; granted[i] = 1; view[i] = listed }
        gen[3] = EMPTY; view[3] = listed; number[0] = 1; grantedIn[0] = 1
      }
    :: me != 0 && number[0]
    fi;
    goto stepped
  }
  do
  :: atomic {
    if
    /* Time, the network and the orchestrator. */
    :: d_step { me == 0 && !(NET == HEALS && gens > 1 && (net != WHOLE || yielding)) -> tick() }
    :: me == 0 && net == HEALS -> net = WHOLE
    :: d_step { MY(STOPS & up) -> stop(me) }
    :: MY(STOPS & listed) -> DEL(me, listed); draining = draining | up & BIT(me)
    :: MY((RULE(NO_LOOKUP) -> HIDDEN : VOTERS) & listed) -> DEL(me, listed)                               /* C1 */
    :: d_step { view[me] != listed -> lookUp(me) }
    :: MY((RETURNS | REPLACED) & ~up) && starts < STARTS ->
      if
      :: MY(RETURNS) -> confirmed = confirmed | !RULE(START_CONFIRMED) << me                              /* 12 */
      :: d_step { MY(REPLACED) -> discard(me) }
      fi;
      replaced = replaced | ~listed & BIT(me);
      starts++; ADD(me, up); ADD(me, listed)

    /* Raft and leases. */
    :: MY(LATE & nodes[0]) && last[me] == 2 && (!MY(promised) || !RULE(REPORT_FIRST)) ->                  /* 4 */
      last[me]++; had[me]++
    :: if                                /* a node catches up with generation k */
      :: MY(up & ~promised & ~confirmed) && SERVES(gen[me]) -> k = gen[me]
      :: MY(confirmed & ~promised) && SERVES(gen[me]) && granted[me] < grantedIn[gen[me]] -> k = gen[me]
      :: ADMITS(0) -> k = 0
      :: ADMITS(1) -> k = 1
      :: ADMITS(2) -> k = 2
      fi;
      d_step {
        gen[me] = k; ADD(me, confirmed);
        last[me] = (last[me] / 2 == number[k] -> last[me] : 2 * number[k]); had[me] = last[me];
        granted[me] = (RULE(JOIN_ENDS) -> grantedIn[k] : number[k])                                       /* 10 */
      }
    :: d_step { MY(leaders & confirmed) && !bar[gen[me]] -> /* a grant or a renewal */
        k = gen[me];
        NEVER(TWO_OWNERS, !WITHIN(holders, BIT(k)));
        NEVER(LOWER_TOKEN, IN(k, overtaken));
        NEVER(OLD_GRANTS, k < newest);
        newest = k;
        ADD(k, holders); overtaken = overtaken | below[k];
        grantedIn[k] = number[k]; granted[me] = number[k];
        REACH(RECOVERY, k == 1);
        REACH(RESUMPTION, k == 0 && quorumLost && !WITHIN(listed, up))
      }

    /* The initiator. */
    :: d_step { MY(met & ~promised) && (MY(best) || !RULE(NO_RESPONSE)) && gens < G &&
          (MY(waited) || !RULE(NO_WAIT)) ->                                                               /* 1 */
        promise(me, me); ADD(me, waited);
        survivors[me] = view[me] & up & ~nodes[EMPTY] | BIT(me);
        todo[me] = (RULE(NO_PROMISES) -> survivors[me] & ~BIT(me) : 0)                                    /* 2 */
      }
    :: MY(returning & unopposed & cleared & ~polled) && !todo[me] -> ADD(me, polled)                      /* 16 */
    :: INITIATES(me) && !todo[me] && !MY(polled | returning) && (MY(met & waited) || !RULE(NO_SECOND_POLL)) ->        /* 5 */
      ADD(me, polled)
    :: d_step { MY(polled) && gens < G -> commit(me) }
    :: d_step { INITIATES(me) -> finish(me, ABANDONED) }

    /* The other survivors. */
    :: if
      :: ASKS(0) -> k = 0
      :: ASKS(1) -> k = 1
      :: ASKS(2) -> k = 2
      :: ASKS(3) -> k = 3
      fi;
      d_step {
        promise(me, k); DEL(me, todo[k]);
        if
        :: last[me] > last[k] && RULE(NO_ABORT) && !IN(k, returning) -> finish(k, ABANDONED)               /* 4 */
        :: else
        fi
      }
    :: d_step { MY(up & promised) && !INITIATES(me) && (MY(timedOut) || !RULE(ANY_RELEASE) ||             /* 6 */
          MY(deserted) && !RULE(EARLY_TIMEOUT)) -> release(me) }
    :: d_step { MY(up & promised) && outcome[me] != OPEN && IN(initiator[me], up) &&
          (outcome[me] == ABANDONED || outcome[me] != gen[initiator[me]]) ->
        release(me); confirmed = confirmed | !RULE(RELEASE_CONFIRMS) << me                                /* 12 */
      }
    :: d_step { MY(up) && outcome[me] != OPEN && outcome[me] != ABANDONED && nodes[outcome[me]] ->
        move(me, outcome[me]); last[me] = (RULE(ADOPT_DISCARDS) -> last[me] : 0)                          /* 7 */
      }
    :: !RULE(ORPHAN_DISCARDS) && MY(up & ~voters & ~promised) && !leaders -> last[me] = 0                 /* 7 */

    /* Two generations meet. */
    :: d_step { MY(yielding | superseded) ->
        NEVER(STATE_LOST, MY(voters & nodes[0]) && !quorumLost);
        NEVER(STATE_LOST, !MY(superseded) && granted[me] > 1 && !(leaders & ~nodes[0] & ~nodes[gen[me]]));
        REACH(GIVING_WAY, MY(yielding));
        discard(me)
      }

    /* A leader that is not confirmed. */
    :: MY(leaders & behind & ~confirmed & ~outdated) -> ADD(me, outdated)                                 /* 15 */
    :: d_step { RESUMES && (!WAS_REPLACED || MISSES == RUNNING || !RULE(NO_POLL)) -> resume(me) } /* every address is silent */
    :: d_step { RESUMES && WAS_REPLACED && REACHES && !MY(opposed) ->                                     /* 13 */
        waited = (RULE(WAITS_CONTINUE) -> 0 : waited);
        resume(me)
      }
    :: d_step { MY(outdated & cleared & unopposed & leaders) && !RULE(SAME_GENERATION) -> resume(me); bar[gen[me]] = true }
    :: d_step { MY(outdated & unopposed & leaders) && gens < G && (MY(cleared) || !RULE(NO_RETURN_WAIT)) -> /* 15, 16 */
        ADD(me, cleared);
        promise(me, me); ADD(me, returning);
        survivors[me] = view[me] & nodes[gen[me]]; todo[me] = survivors[me] & ~BIT(me)
      }
    fi;
stepped:
    skip;
    d_step { k = 0; derive() }
  }
  od
}
