/* The lease protocol: three nodes that may lead, one key, two holders. Numbers refer to the rules in README.md, which also
   describes the scope and the bounds. Each macro drops one rule, and must cause a violation. CLIENT drops none: it
   makes holder A a client of the HTTP API instead of a node. */
#ifndef MAXT
#define MAXT 3                           /* ticks of the global clock */
#endif
#ifndef MAXTERM
#define MAXTERM 3
#endif
#ifndef MAXTOK
#define MAXTOK 3                         /* grants of the key */
#endif
#define TTL 2
#define A 1                              /* holder 1: modelled in full */
#define B 2                              /* holder 2: always valid; works from its grant until it stops on its own */
#define NOBODY 3
#define FREE 8                           /* a decision names a session to expire, or FREE + the token of a revoked grant */

byte now;
byte term[3], lt[3];                     /* a node's term; the term in which it believes it leads, or 0 */
bool serving[3];                         /* a leader that has passed its barrier */
byte top = 1, cand = NOBODY;             /* the newest term, and its candidate */
byte dl[3], rv[3]; bool expiring[3];     /* leader memory: deadline of A's session, end of a revoke, expiry decided */
byte qi, qt, qk;                         /* a queued decision: its node, its term, its target */

#ifdef CLIENT
#define FIRST 0                          /* A starts without the key */
#else
#define FIRST A
#endif
byte owner = FIRST, tok = FIRST, live = 1; /* replicated: the key's owner and token, and A's live session */
bool rvk;                                /* replicated: A's grant is revoked */
byte most = FIRST; bool bworks;          /* ghost variables: the largest token so far; B is working */

byte ses = 1, trust = TTL, cp = FIRST;   /* A: its session (0 = dead), end of validity, its token in its replica */
#ifdef CLIENT
bool asking; byte got, listed;           /* A's acquire is pending; the token in its response, and in that of a keep-alive */
byte inherited, until;                   /* A: the validity that it recorded for the acquire, and that of its lease */
#else
bool lag, need;                          /* A's replica lacks the last change to its leases; the response covers that change */
#endif
byte rel;                                /* A: the token of a release that is in flight or may be retried */
mtype = { idle, asked, arrived, seconded, answered, opening, opened };
mtype ka = idle; byte sent, at, att;     /* A's request: send time, receiving node, and that node's term */

#define AGREE(i) (lt[i] && ((term[0]==lt[i]) + (term[1]==lt[i]) + (term[2]==lt[i])) >= 2)
#define LEADS(i) (serving[i] && AGREE(i))            /* can commit, unlike a deposed leader that has not noticed */
#ifdef CLIENT
#define WORKS (cp && now < until)                    /* A holds a locally valid lease */
#define WANTS (live && asking && !got)
#define GRANTED got = tok
#define CHANGED skip
#define COVER listed = (STALE(at) -> (cp | got) : (owner == A && !rvk -> tok : 0))
#define UNCOVER listed = 0
#else
#define WORKS (ses && cp && now < trust)
#define WANTS live
#define GRANTED lag = true
#define CHANGED lag = true
#define COVER need = lag && !STALE(at)
#define UNCOVER need = false
#endif

#ifdef NO_ROUND                          /* 2: a keep-alive is confirmed without a quorum check */
#define SECONDS(i) true
#define PROVED(i) true
#else
#ifdef OLD_ANSWERS                       /* 2: responses that predate the keep-alive count (raft.VerifyLeader) */
#define SECONDS(i) true
#else
#define SECONDS(i) (term[i] == att)
#endif
#define PROVED(i) (lt[i] == att)
#endif
#ifdef NO_BARRIER                        /* 3: a new leader's replica may be arbitrarily stale */
#define STALE(i) (lt[i] > 1)
#else
#define STALE(i) (!AGREE(i))             /* deposed, so it lacks later entries */
#endif

inline token(who) { tok++; assert(tok > most); most = tok; owner = who } /* P2 */
inline to_b() { token(B); bworks = true }
inline to_a() { token(A); GRANTED;
#ifdef GRANT_TRUSTS                      /* 4: a grant extends validity */
  trust = now + TTL
#endif
}
inline freed() {                         /* 8: granted to the next waiter in the same entry, if there is one */
  CHANGED; rvk = false; rv[0] = 0; rv[1] = 0; rv[2] = 0; owner = 0;
#ifdef TOKEN_OF_KEY                      /* P2: the counter is deleted with the lease record */
  tok = 0;
#endif
  if :: !bworks && tok < MAXTOK -> to_b() :: skip fi }
inline ended(i) { live = 0; dl[i] = 0; expiring[i] = false; if :: owner == A -> freed() :: else fi }
inline forget(i) { expiring[i] = false;
#ifndef OLD_DEADLINES
  dl[i] = 0; rv[i] = 0
#endif
}

proctype Node(byte i) {
end: do
  /* elections: a candidate raises its term; a voter raises its own before it votes; two of three win */
  :: atomic { top < MAXTERM && !lt[i] && (top > 1 || i == 1) -> top++; term[i] = top; cand = i }
  :: atomic { cand != NOBODY && cand != i && term[i] < top ->
       term[i] = top; lt[i] = 0; serving[i] = false; forget(0); forget(1); forget(2); lt[cand] = top; cand = NOBODY }
  :: atomic { lt[i] && lt[i] < top -> term[i] = top; lt[i] = 0; serving[i] = false }
  :: atomic { AGREE(i) && !serving[i] -> serving[i] = true; /* 3: the barrier, then a full TTL for every session */
#ifndef OLD_DEADLINES                    /* 3: a new leader reuses the deadlines it remembers */
       if :: live -> dl[i] = now + TTL :: else fi;
       if :: rvk -> rv[i] = now + TTL :: else fi
#endif
     }
  /* 6: the leader decides an expiry, which may stay queued for any time */
  :: atomic { LEADS(i) && live && !expiring[i] && now >= dl[i] && qt < lt[i] -> qi = i; qt = lt[i]; qk = live;
#ifndef RENEWS_DECIDED                   /* 6: it keeps renewing a session that it has decided to expire */
       expiring[i] = true
#endif
     }
  :: atomic { LEADS(i) && rv[i] && now >= rv[i] && qt < lt[i] -> qi = i; qt = lt[i]; qk = FREE + tok }
  :: atomic { qt && qi == i && AGREE(i) ->
       if
#ifndef NO_TERM                          /* 6: the entry does not carry the term of its decision */
       :: qt != lt[i] -> skip
       :: qt == lt[i] && qk == live -> ended(i)
       :: qt == lt[i] && qk == FREE + tok && rvk -> freed()
#else
       :: qk == live -> ended(i)
       :: qk == FREE + tok && rvk -> freed()
#endif
       :: else -> skip
       fi; qi = 0; qt = 0; qk = 0 }
  :: atomic { LEADS(i) && owner == A && !rvk -> rvk = true; CHANGED; /* 9: freed a TTL later */
#ifdef REVOKE_AT_ONCE                    /* 9 */
       rv[i] = now
#else
       rv[i] = now + TTL
#endif
     }
  :: atomic { LEADS(i) && rel -> /* 7: a release names the token, and may be retried at any time */
#ifdef RELEASE_BY_KEY                    /* 7 */
       if :: owner == A -> freed() :: owner == B -> owner = 0 :: else fi
#else
       if :: owner == A && tok == rel -> freed() :: else fi
#endif
     }
  :: atomic { LEADS(i) && !owner && WANTS && tok < MAXTOK -> to_a() }
  :: atomic { LEADS(i) && !owner && !bworks && tok < MAXTOK -> to_b() }
  :: atomic { LEADS(i) && owner == B && bworks -> bworks = false; /* B has stopped, and releases */
       if :: WANTS && tok < MAXTOK -> to_a() :: owner = 0 fi }
  /* 2: a keep-alive arrives, a voter confirms the term, the leader checks its own term */
  :: atomic { ka == asked && serving[i] && !expiring[i] && (live == ses || STALE(i)) -> ka = arrived; at = i; att = lt[i];
       if :: AGREE(i) && dl[i] < now + TTL -> dl[i] = now + TTL :: else fi }
  :: atomic { ka == arrived && at != i && SECONDS(i) -> ka = seconded; COVER } /* 5: the response covers the leader's state */
  :: atomic { ka == seconded && at == i && PROVED(i) -> ka = answered; at = 0; att = 0 }
  :: atomic { (ka == arrived || ka == seconded) && at == i && lt[i] != att -> ka = idle; sent = 0; at = 0; att = 0; UNCOVER }
#ifdef WITHDRAWS                         /* 12: the node withdraws a grant whose response may still be read */
  :: atomic { LEADS(i) && owner == A && got -> freed() }
#endif
#ifndef CLIENT
  /* 10: opening the next boot's session closes the previous one */
  :: atomic { LEADS(i) && ka == opening -> ka = opened;
       if :: live -> ended(i) :: else fi; live = ses; lag = true; dl[i] = now + TTL; expiring[i] = false }
#endif
#ifdef NO_PROOF                          /* 10: even if the previous boot is still running */
  :: atomic { LEADS(i) && live == 1 -> ended(i) }
#endif
  od }

#ifdef CLIENT
proctype Holder() {
end: do
  :: atomic { ka == idle && now < trust -> ka = asked; sent = now }
  :: atomic { ka == answered -> /* 11: only a keep-alive that lists the lease extends it */
       if :: trust < sent + TTL -> trust = sent + TTL :: else fi;
       if :: cp && listed == cp && until < sent + TTL -> until = sent + TTL :: else fi;
       ka = idle; sent = 0; listed = 0 }
  :: atomic { !asking && !cp -> asking = true; /* an acquire under a new holder name; it may wait for any time */
#ifdef FROM_ACQUIRE                      /* 11: validity counts from when the acquire was sent */
       inherited = now + TTL
#else
       inherited = trust
#endif
     }
  :: atomic { got -> asking = false; cp = got; got = 0; /* its response, arbitrarily late */
#ifdef AT_RESPONSE                       /* 11: the session's validity is read when the response arrives */
       inherited = trust;
#endif
       until = inherited; inherited = 0 }
  :: atomic { cp && !rel -> rel = cp; cp = 0; until = 0 } /* 7 */
  od }
#else
proctype Holder() {
end: do
  :: atomic { ses && ka == idle && now < trust -> ka = asked; sent = now }
#ifdef NO_COVER                          /* 5: a response counts although the replica lacks what it covers */
  :: atomic { ka == answered ->
#else
  :: atomic { ka == answered && !need -> /* arbitrarily late */
#endif
#ifdef FROM_RECEIPT                      /* 4: validity counts from the receipt of the response */
       sent = now;
#endif
       if :: trust < sent + TTL -> trust = sent + TTL :: else fi; ka = idle; sent = 0; need = false }
  :: atomic { ses && lag -> lag = false; need = false; /* the replica catches up */
       if :: owner == A && live == ses && !rvk && rel != tok -> cp = tok :: else -> cp = 0 fi }
  :: atomic { WORKS && !rel -> rel = cp; cp = 0 } /* 7: stops, then releases */
  :: atomic { ses == 1 -> ses = 0; trust = 0; lag = true; need = false; cp = 0; ka = idle; sent = 0; at = 0; att = 0 } /* crash */
  :: atomic { !ses -> ses = 2; ka = opening; sent = now }
  :: atomic { ka == opened -> trust = sent + TTL; ka = idle; sent = 0 }
  od }
#endif

proctype Clock() { end: do :: now < MAXT -> now++ od }
proctype P1() { atomic { bworks && WORKS -> assert(!bworks) } }

init { atomic {
  term[0] = 1; term[1] = 1; term[2] = 1; lt[0] = 1; serving[0] = true; dl[0] = TTL;
  run Node(0); run Node(1); run Node(2); run Holder(); run Clock(); run P1() } }
