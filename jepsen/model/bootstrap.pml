/* The bootstrap protocol: nodes 0 and 1 initiate, and the others commit and respond. Numbers refer to the rules in README.md,
   which also describes the links and the scope. Each macro drops one rule or one assumption, and must cause a violation. */
#ifndef N
#define N 4
#endif
#ifndef EXPECT
#define EXPECT 2
#endif
#define BIT(n) (1 << (n))
#define IN(n, nodes) (((nodes) >> (n)) & 1)
#define OTHER (1 - i)

#define SETS 1                           /* the links between two initiators */
#define VIEWS 2
#define WITNESS 4
#ifndef LINKS
#define LINKS (SETS | VIEWS | WITNESS)
#endif
byte link; bool strict;                  /* these and the next line are chosen once */
byte inset[2], inview[2], steady;        /* what the link requires: nodes in each set, in each view, and that do not crash */

#define FREE 0
#define CURRENT(i) (1 + (i))             /* initiator i's latest attempt, unless it is abandoned */
#define OLD 3                            /* any abandoned attempt */
byte com[N];                             /* durable: a node's commitment */
byte heard[2];                           /* volatile: the nodes that have heard that i is committed */

bool cluster;                            /* ghost variable: a cluster exists */

mtype = { idle, asking, checking, done };
mtype phase[2] = idle;                   /* done is durable: the cluster exists */
byte set[2], size[2];                    /* the members that have committed to the attempt, and their number */
byte todo[2];                            /* the nodes that the round must still query */
bool direct[2], hearsay[2];              /* in this round, the other initiator responded; a response said it is committed */

#define ACTIVE(i) (phase[i] == asking || phase[i] == checking)
#define COLLECTED (phase[i] == asking && size[i] == EXPECT && (set[i] & inset[i]) == inset[i])
#define CHECKED (phase[i] == checking && !todo[i] && (direct[i] || !hearsay[i]))

#ifdef NO_REFUSAL                        /* 1: a request replaces another commitment */
#define ACCEPTS(n) (n > 1 || phase[n] == idle)
#else
#define ACCEPTS(n) (com[n] == FREE)
#endif
#ifdef CLUSTERS_ONLY                     /* 4: a commitment does not fail the round */
#define COUNTS (phase[OTHER] == done)
#else
#define COUNTS true
#endif
#define OBJECTS(n) (com[n] != FREE && com[n] != CURRENT(i) && COUNTS)
#ifdef NO_HEARD                          /* 5: the round covers only the view and the set */
#define KNOWN 0
#else
#define KNOWN (IN(i, heard[OTHER]) << OTHER)
#endif
#ifdef NO_HEARSAY                        /* 6: a response describes only its sender */
#define TELLS(n) false
#else
#define TELLS(n) (IN(n, heard[OTHER]) && COUNTS)
#endif
#ifdef STALE_STATE                       /* 7: an older state of a node, arriving late, replaces a newer one */
#define SEEMS_FREE true
#else
#define SEEMS_FREE (com[i] != CURRENT(i))
#endif
#if defined(SKIP_RUNNING)                /* 8: a slow node is skipped */
#define SKIPS(n) (!strict)
#elif defined(SKIP_STRICT)               /* 8: strict mode skips a node that is down */
#define SKIPS(n) DOWN(n)
#else
#define SKIPS(n) (!strict && DOWN(n))
#endif
#ifdef ANY_RELEASE                       /* 9: a timeout, or a statement about an earlier attempt, releases a commitment */
#define RELEASED(n) (com[n] == OLD || (com[n] != FREE && com[n] != CURRENT(n)))
#else
#define RELEASED(n) (com[n] == OLD)
#endif
#ifdef LATE_REQUEST                      /* 10: a late request replaces a newer commitment */
#define ACCEPTS_LATE(n) (com[n] != CURRENT(n))
#else
#define ACCEPTS_LATE(n) (com[n] == FREE)
#endif
#ifdef FULL_VIEWS                        /* drops nothing: every node lists every node */
#define VIEW (BIT(N) - 1)
#else
#define VIEW inview[i]
#endif
#ifdef MEMBER_CRASHES                    /* VIEWS: in lenient mode, the listed member may crash after it has committed */
#define STAYS(n) IN(n, steady)
#else
#define STAYS(n) (IN(n, steady) || (link == VIEWS && !strict && ((IN(n, inset[0]) && com[n] == CURRENT(0)) || (IN(n, inset[1]) && com[n] == CURRENT(1)))))
#endif
#define BLANK(n) (!IN(n, heard[0] | heard[1]) && (n > 1 || !ACTIVE(n & 1)))   /* as after a crash, or before the first start */
#ifdef WITNESS_LATE                      /* WITNESS: in lenient mode, it may start late */
#define DOWN(n) (BLANK(n) && (!STAYS(n) || com[n] == FREE))
#else
#define DOWN(n) (BLANK(n) && !STAYS(n))
#endif
#ifdef ABSENT                            /* drops nothing: only the first EXPECT nodes ever start */
#define STARTS(n) (n < EXPECT)
#else
#define STARTS(n) true
#endif

hidden byte k;

inline commit(by) { com[by] = CURRENT(i); set[i] = set[i] | BIT(by); size[i]++ }
inline begin_round(i) { phase[i] = checking; todo[i] = (VIEW | set[i] | KNOWN) & ~BIT(i) }
inline end_round(i) { todo[i] = 0; direct[i] = false; hearsay[i] = false }
inline abandon(i) {
  for (k : 0 .. N - 1) { com[k] = (com[k] == CURRENT(i) -> OLD : com[k]) }
  phase[i] = idle; set[i] = 0; size[i] = 0; end_round(i)
}
inline bootstrap(i) {
  assert(!cluster); cluster = true;
  if                                     /* every branch must be reachable, so no link holds vacuously */
  :: link == SETS -> skip
  :: link == VIEWS && strict -> skip
  :: link == VIEWS && !strict -> skip
  :: link == WITNESS -> skip
  fi;
#ifdef NO_CLUSTER                        /* a false claim, whose counterexample is a bootstrap */
  assert(size[i] < EXPECT);
#endif
  phase[i] = done; set[i] = 0; size[i] = 0; end_round(i)
}

proctype initiator(byte i) {
  do
#ifdef CHECK_FIRST                       /* 3: the round comes before the commitments */
  :: d_step { phase[i] == idle && com[i] == FREE -> begin_round(i) }
  :: d_step { CHECKED && com[i] == FREE -> end_round(i); phase[i] = asking; commit(i) }
  :: d_step { COLLECTED -> bootstrap(i) }
#else
  :: d_step { phase[i] == idle && com[i] == FREE -> phase[i] = asking; commit(i) }
  :: d_step { COLLECTED -> begin_round(i) }
  :: d_step { CHECKED -> bootstrap(i) }
#endif
  :: d_step { ACTIVE(i) -> abandon(i) }  /* a refusal, an objection or a timeout */
  od
}

/* The messages between initiator i and node n. An initiator has the lowest ID of its set, and any such set is possible. */
proctype exchange(byte i; byte n) {
  do
  :: d_step { phase[i] == asking && size[i] < EXPECT && STARTS(n) && n > i && !IN(n, set[i]) && ACCEPTS(n) -> commit(n) }
  :: d_step { phase[i] == checking && STARTS(n) && !OBJECTS(n) ->         /* a query; one beyond todo is from a larger view */
       todo[i] = todo[i] & ~BIT(n); heard[i] = heard[i] | BIT(n);
       if
       :: n == OTHER -> direct[i] = true
       :: else -> hearsay[i] = hearsay[i] || TELLS(n)
       fi }
  :: d_step { IN(n, todo[i]) && SKIPS(n) -> todo[i] = todo[i] & ~BIT(n) }
  :: d_step { n != OTHER && IN(n, heard[i]) && SEEMS_FREE -> heard[i] = heard[i] & ~BIT(n) }   /* n hears from i again */
  od
}

proctype node(byte n) {
  do
  :: d_step { ACCEPTS_LATE(n) -> com[n] = OLD }                           /* a request of an abandoned attempt arrives */
  :: d_step { RELEASED(n) -> com[n] = FREE }
  :: d_step { !STAYS(n) ->                                                /* a crash */
       heard[0] = heard[0] & ~BIT(n); heard[1] = heard[1] & ~BIT(n);
#ifdef VOLATILE                          /* 2: a member loses its commitment in a crash */
       com[n] = (n > 1 -> FREE : com[n]);
#endif
       if
       :: n < 2 && ACTIVE(n) -> abandon(n)
       :: else -> skip
       fi }
  od
}

/* Nodes 2 and above are symmetric, so a link names only the first of them. */
init {
  byte n;
  atomic {
    if
    :: (LINKS & SETS) && EXPECT > 1 -> link = SETS;
       if :: n = 1 :: n = 2 fi;
       inset[0] = BIT(n); inset[1] = BIT(n)
    :: LINKS & VIEWS -> link = VIEWS;
       if :: strict = true :: strict = false fi;
       if :: inset[0] = BIT(0) :: EXPECT > 1 -> inset[0] = BIT(2) fi;
       if :: inset[1] = BIT(1) :: EXPECT > 1 -> inset[1] = BIT(3) fi;
       inview[0] = inset[1];
#ifndef ONE_WAY                          /* VIEWS: only one initiator lists a member of the other's set */
       inview[1] = inset[0]
#endif
    :: LINKS & WITNESS -> link = WITNESS;
       if :: n = 2 :: n = 1 :: n = 0 fi;
       inview[0] = BIT(n); inview[1] = BIT(n); steady = BIT(0) | BIT(1) | BIT(n);
#if defined(WITNESS_RESTARTS)            /* WITNESS: it restarts, even in strict mode */
       strict = true; steady = (BIT(0) | BIT(1)) & ~BIT(n)
#elif defined(INITIATOR_RESTARTS)        /* WITNESS: an initiator restarts, even in strict mode */
       strict = true; steady = BIT(n)
#endif
    fi;
    for (n : 0 .. N - 1) {
      run node(n);
      if :: n < 2 -> run initiator(n); run exchange(1 - n, n) :: else -> run exchange(0, n); run exchange(1, n) fi
    }
    n = 0
  }
}
