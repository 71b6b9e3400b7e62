/*
 * A Spin model of disk images from a time when the membership was different, for three nodes.
 * scripts/testing/check-model runs it.
 *
 * leaderships.pml shows that a node counts only the votes and acknowledgements of nodes whose
 * committed entries it has. This model builds on that result, so an entry commits in one step on a
 * majority, and a node's state is the last entry that it has committed. The cluster begins as one
 * node. Leaders add voters and replicas, change roles and remove members, any member may take
 * over, and any node may be restored to any entry at which it was a member.
 *
 * Two nodes have *forked* if each lacks an entry of the other. A node *covers* another if both
 * have the same membership, or if it has the entry that last changed the other's. The rules of
 * src/node/identity/dispute.rs are:
 *
 * 1. A node stops leading, voting and serving while it knows of a forked node that it does not
 *    cover, and that it has not removed.
 * 2. A node keeps that knowledge on disk.
 * 3. A node gives up its data by itself only to a leader that lists it and covers it,
 * 4. that also covers the other nodes of its side,
 * 5. and whose majority has confirmed it.
 * 6. A node without a leader calls its members, and so does a leader that misses a member.
 * 7. The node that is called learns as much as the caller.
 * 8. A leader stops while its archive has entries that it lacks.
 *
 * Entries are numbered in the order of their creation. The rules never compare these numbers,
 * but the properties use them to tell which membership is really the newest. From every state, the
 * search also lets all nodes run and reach each other until nothing changes, which is called
 * settling. Two nodes are *linked* if one of them lists the other.
 *
 * S. After settling, no node is ready while a linked node has a valid takeover that it lacks, or
 *    has forked from it and either is ready too or has a newer membership.
 * R. Data is replaced automatically only if a majority of the newest membership among the nodes
 *    that answer holds the other history.
 * K. A node that has learnt of a fork with a newer membership commits nothing, even after a
 *    restart, until the fork is resolved.
 * C. If no node is ready after settling, each node of a linked fork offers the operator a choice.
 * V. After settling, no node is ready while its archive has entries that it lacks.
 * N. Until the first restore or takeover, no node stops or is replaced.
 *
 * For a node that has removed another, that node's membership never counts as newer. Otherwise a
 * removed node could stop a healthy cluster. COUNT_REMOVED shows that S needs this exception.
 *
 * The model omits uncommitted entries, terms, incarnations, peers.json, the saved copies and the
 * commands that end a stop, and it ignores a cluster that has no leader although nothing has
 * forked. The simulation of whole nodes and the tests of real nodes cover all but peers.json.
 */

/* The bounds. */
#ifndef ENTRIES
#define ENTRIES 4       /* the entries after the first, at most 7, besides the no-ops of settling */
#endif
#ifndef RESTORES
#define RESTORES 1      /* the restores of all nodes together */
#endif
#ifndef TAKEOVERS
#define TAKEOVERS 0
#endif
#ifndef ARCHIVE
#define ARCHIVE 0       /* 1: leaders upload their entries to an archive */
#endif

/* The switches for searches that must find a counterexample. */
#ifndef WITHOUT
#define WITHOUT 0       /* the rule to disable, from 1 to 8 */
#endif
#ifndef COUNT_REMOVED
#define COUNT_REMOVED 0 /* 1: S also counts the membership of a node that was removed */
#endif
#ifndef OLD
#define OLD 0           /* the rules of release 0.7.0, and the bug to look for: see IS_WANTED */
#endif
#ifndef ONLY
#define ONLY 0          /* the only property to check */
#endif

#define RULE(number) (WITHOUT != number)
#define CHECKED(name) (ONLY == name || ONLY == 0)
#define CHECK(name, condition) property = !CHECKED(name) || (condition); assert(property)

/*
 * The state after an entry is packed into 29 bits. Its history has one bit for each entry, and
 * bits 8 to 10 for the no-ops of settling. A node without data has the state 0.
 */
#define STATE(history, voters, members, removed, known, changed, timeline) \
    ((history) | (voters) << 11 | (members) << 14 | (removed) << 17 | (known) << 20 | \
     (changed) << 23 | (timeline) << 26)
#define HISTORY(x) (disk[x] & 2047)
#define VOTERS(x) (disk[x] >> 11 & 7)
#define MEMBERS(x) (disk[x] >> 14 & 7)
#define CONFIGURATION(x) (disk[x] >> 11 & 63)
#define REMOVED(x) (disk[x] >> 17 & 7)
#define KNOWN(x) (disk[x] >> 20 & 7)    /* the members, and those that a takeover has left out */
#define CHANGED(x) (disk[x] >> 23 & 7)  /* the entry that last changed the membership */
#define TIMELINE(x) (disk[x] >> 26 & 7) /* the entry of the last takeover, or 0 */

#define BIT(x) (1 << (x))
#define IN(set, x) (((set) >> (x) & 1) != 0)
#define COUNT(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1))
#define IS_MAJORITY(set, x) (2 * COUNT((set) & VOTERS(x)) > COUNT(VOTERS(x)))

int entry[ENTRIES + 1];
byte entries;
int disk[3];
byte stopped_by[3];     /* the nodes because of which this one has stopped */
byte learnt[3];         /* a ghost value: the nodes because of which it must have stopped */
byte archive;           /* the entries in the archive */
byte restores, takeovers;

byte n, p;              /* the node that acts in the current step, and the node that it concerns */
byte answering;         /* the nodes that take part in the current step */

/* Temporary values within one d_step. */
hidden int next;
hidden byte i, a, b, round, newest, holders, ready, leaders, advised, property;

#define LACKS(x, y) ((HISTORY(y) & ~HISTORY(x)) != 0)
#define FORKED(x, y) (TIMELINE(x) == TIMELINE(y) && LACKS(x, y) && LACKS(y, x))
#define COVERS(x, y) (CONFIGURATION(x) == CONFIGURATION(y) || IN(HISTORY(x), CHANGED(y)))
#define IS_OLDER(x, y) (CONFIGURATION(x) != CONFIGURATION(y) && CHANGED(x) < CHANGED(y))
#define IS_OUTDATED(x, y) (FORKED(x, y) && IS_OLDER(x, y) && (COUNT_REMOVED || !IN(REMOVED(x), y)))
#define LINKED(x, y) (IN(KNOWN(x), y) || IN(KNOWN(y), x))

/* A takeover supersedes the nodes that lack it, unless they have removed the node that made it. */
#define MISSES_TAKEOVER(x, y) (TIMELINE(y) != 0 && !IN(HISTORY(x), TIMELINE(y)))
#define IS_VOID(x, y) ((entry[TIMELINE(y)] >> 11 & REMOVED(x)) != 0)
#define IS_SUPERSEDED(x, y) (disk[x] != 0 && \
    (MISSES_TAKEOVER(x, y) && !IS_VOID(x, y) || MISSES_TAKEOVER(y, x) && IS_VOID(y, x)))

/* The nodes that can follow x, and whether x can lead with the nodes of a set. */
#define FOLLOWS(x, y) (IN(MEMBERS(x), y) && !LACKS(x, y) && stopped_by[y] == 0)
#define FOLLOWERS(x) (FOLLOWS(x, 0) | FOLLOWS(x, 1) << 1 | FOLLOWS(x, 2) << 2)
#define MAY_LEAD(x) (IN(VOTERS(x), x) && stopped_by[x] == 0)
#define LEADS(x, set) (MAY_LEAD(x) && IS_MAJORITY(FOLLOWERS(x) & (set), x))
#define LACKS_ARCHIVE(x) ((archive & ~HISTORY(x)) != 0)

/*
 * The bugs of release 0.7.0. In each, x has the old image and y the later writes.
 * 1. A node from before the others joined serves, although a voter has the later writes.
 * 2. The same, where a read replica has them.
 * 3. The image of a former voter replaces the data of the only voter.
 * 4. After a removal that only one side knows of, nobody leads, and a node offers no way out.
 * 5. A single node serves, although its archive has later writes.
 */
#define IS_WANTED(x, y) (OLD == 0 || \
    OLD == 1 && MEMBERS(x) == BIT(x) && IN(VOTERS(y), y) || \
    OLD == 2 && MEMBERS(x) == BIT(x) && !IN(VOTERS(y), y) || \
    OLD == 3 && VOTERS(y) == BIT(y) && IN(MEMBERS(y), x) || \
    OLD == 4 && (REMOVED(y) & VOTERS(x)) != 0 && COUNT(VOTERS(x)) == 3 || \
    OLD == 5 && MEMBERS(x) == BIT(x))

#if OLD
/* Only a leader that lists a node stops it, or a peer that has removed it. */
#define MUST_STOP(x, y) \
    (FORKED(x, y) && IN(MEMBERS(y), x) && LEADS(y, 7) || IN(REMOVED(y), x) && LACKS(x, y))
/* A node advises if it sees a forked leader, or if the logs of its voters rule out an election. */
#define AGREES(x, y) (!LACKS(x, y) << (y))
#define ADVISES(x, y) (FORKED(x, y) && \
    (LEADS(y, 7) || !IS_MAJORITY(AGREES(x, 0) | AGREES(x, 1) | AGREES(x, 2), x)))
/* A sole voter yields to any leader, and another node unless its side may be a majority. */
#define OPPOSES(x, y) ((IN(answering, y) && FORKED(x, y)) << (y))
#define YIELDS(x, y) (VOTERS(x) == BIT(x) || \
    !IS_MAJORITY(7 - (OPPOSES(x, 0) | OPPOSES(x, 1) | OPPOSES(x, 2)), x))
#else
#define MUST_STOP(x, y) (RULE(1) && FORKED(x, y) && !COVERS(x, y) && !IN(REMOVED(x), y))
#define ADVISES(x, y) FORKED(x, y)
#define COVERS_SIDE(y, z) (!IN(answering, z) || !FORKED(y, z) || COVERS(y, z))
#define YIELDS(x, y) (!RULE(3) || COVERS(y, x) && \
    (!RULE(4) || COVERS_SIDE(y, 0) && COVERS_SIDE(y, 1) && COVERS_SIDE(y, 2)))
#endif

#define IS_REPLACED(x, y) (FORKED(x, y) && IN(MEMBERS(y), x) && YIELDS(x, y) && \
    (RULE(5) -> LEADS(y, answering) : MAY_LEAD(y)))

/* Node x learns the state of node y. */
inline learn(x, y) {
    if
    :: MUST_STOP(x, y) || IS_SUPERSEDED(x, y) ->
        CHECK('N', restores + takeovers > 0 || OLD);
        stopped_by[x] = stopped_by[x] | BIT(y)
    :: else -> stopped_by[x] = stopped_by[x] & ~BIT(y)
    fi;
    learnt[x] = (IS_OUTDATED(x, y) -> learnt[x] | BIT(y) : learnt[x] & ~BIT(y));
    advised = advised | ADVISES(x, y) << x
}

inline call(caller, callee) {
    learn(caller, callee);
    if
    :: RULE(7) -> learn(callee, caller)
    :: else
    fi
}

inline reset(x, state) {
    disk[x] = state; stopped_by[x] = 0; learnt[x] = 0
}

/* Node x gives up its data for that of the leader y. */
inline replace(x, y) {
    printf("node %d is replaced by node %d\n", x, y);
    CHECK('N', restores > 0);
    newest = y; holders = 0;
    for (i : 0 .. 2) {
        if
        :: IN(answering, i) && TIMELINE(i) == TIMELINE(y) && disk[i] != 0 ->
            newest = (FORKED(y, i) && IS_OLDER(newest, i) -> i : newest);
            holders = holders | !LACKS(y, i) << i
        :: else
        fi
    };
    CHECK('R', IS_MAJORITY(holders, newest) || !IS_WANTED(y, x));
    reset(x, disk[y])
}

/* Gives the state `next` to the followers of x among `set`. */
inline replicate(x, set) {
    holders = FOLLOWERS(x) & (set);
    for (i : 0 .. 2) { disk[i] = (IN(holders, i) -> next : disk[i]) };
    skip
}

inline create_entry(voters, members, removed, known, changed, timeline) {
    entries++;
    next = STATE(HISTORY(n) | BIT(entries), voters, members, removed, known, changed, timeline);
    entry[entries] = next
}

/* The leader n commits `next` on `answering`, which must be a majority of its voters too. */
inline commit() {
    CHECK('K', learnt[n] == 0 || OLD);
    printf("node %d commits entry %d on the set %d: voters %d, members %d\n",
           n, entries, answering, next >> 11 & 7, next >> 14 & 7);
    replicate(n, answering)
}

inline change(voters, members, removed) {
    create_entry(voters, members, removed, (KNOWN(n) | (members)) & ~(removed), entries,
                 TIMELINE(n));
    commit()
}

/* Runs all nodes until nothing changes, and checks the result. */
inline settle() {
    answering = 7;
    for (round : 1 .. 4) {
        ready = 0; leaders = 0; advised = 0;
        for (a : 0 .. 2) {
            if
            :: LEADS(a, 7) ->
                next = (HISTORY(a) < 256 -> disk[a] | BIT(8 + a) : disk[a]);
                replicate(a, 7);
                leaders = leaders | BIT(a);
                ready = (LACKS_ARCHIVE(a) && RULE(8) && !OLD -> ready : ready | holders)
            :: else
            fi
        };
        for (a : 0 .. 2) {
            for (b : 0 .. 2) {
                if
                :: a != b && IN(KNOWN(a) | stopped_by[a], b) && disk[a] != disk[b] &&
                   (!IN(ready, a) || IN(leaders, a)) && (RULE(6) || IN(leaders, a)) ->
                    call(a, b);
                    if
                    :: IS_REPLACED(b, a) -> replace(b, a)
                    :: else
                    fi
                :: else
                fi
            }
        }
    };
    for (a : 0 .. 2) {
        printf("node %d settles: ready %d, history %d\n", a, IN(ready, a), HISTORY(a));
        CHECK('V', !IN(ready, a) || !LACKS_ARCHIVE(a) || !IS_WANTED(a, a));
        for (b : 0 .. 2) {
            if
            :: LINKED(a, b) && IS_WANTED(a, b) ->
                CHECK('S', !IN(ready, a) || !IS_SUPERSEDED(a, b) &&
                           !IS_OUTDATED(a, b) && !(FORKED(a, b) && IN(ready, b)));
                CHECK('C', ready != 0 || !FORKED(a, b) || IN(advised, a))
            :: else
            fi
        }
    }
}

#define IS_NEWCOMER(x) (disk[x] == 0 && (x == 1 || disk[1] != 0))
#define MAY_WRITE (entries < ENTRIES && LEADS(n, answering))
#define KEEPS_MAJORITY(voters) \
    (2 * COUNT(FOLLOWERS(n) & answering & (voters)) > COUNT(voters))

/* The steps of node n that need its majority. */
inline lead() {
    if
    :: d_step {
        p == n && MAY_WRITE ->
        create_entry(VOTERS(n), MEMBERS(n), REMOVED(n), KNOWN(n), CHANGED(n), TIMELINE(n));
        commit()
    }
    :: d_step {
        MAY_WRITE && IS_NEWCOMER(p) ->
        change(VOTERS(n), MEMBERS(n) | BIT(p), REMOVED(n)); disk[p] = next
    }
    :: d_step {
        MAY_WRITE && IS_NEWCOMER(p) ->
        change(VOTERS(n) | BIT(p), MEMBERS(n) | BIT(p), REMOVED(n)); disk[p] = next
    }
    /* A promotion or a demotion. */
    :: d_step {
        MAY_WRITE && IN(MEMBERS(n), p) && KEEPS_MAJORITY(VOTERS(n) ^ BIT(p)) ->
        change(VOTERS(n) ^ BIT(p), MEMBERS(n), REMOVED(n))
    }
    :: d_step {
        MAY_WRITE && IN(MEMBERS(n), p) && KEEPS_MAJORITY(VOTERS(n) & ~BIT(p)) ->
        change(VOTERS(n) & ~BIT(p), MEMBERS(n) & ~BIT(p), REMOVED(n) | BIT(p))
    }
    /* The operator lets a node rejoin that a takeover has left out. */
    :: d_step {
        MAY_WRITE && MISSES_TAKEOVER(p, n) && !IN(MEMBERS(n) | REMOVED(n), p) && disk[p] != 0 ->
        change(VOTERS(n) | BIT(p), MEMBERS(n) | BIT(p), REMOVED(n)); reset(p, next)
    }
    :: d_step { LEADS(n, answering) && FOLLOWS(n, p) -> disk[p] = disk[n] }
    :: d_step { IN(answering, p) && IS_REPLACED(p, n) -> replace(p, n) }
#if ARCHIVE
    :: d_step { LEADS(n, answering) -> archive = archive | HISTORY(n) }
#endif
    :: else
    fi
}

#define RESTORE(k) \
    :: d_step { \
        k <= entries && IN(entry[k] >> 14, n) && entry[k] != disk[n] -> \
        printf("node %d is restored to entry %d\n", n, k); \
        reset(n, entry[k]); restores++ \
    }

/* The steps of node n alone. */
inline act() {
    if
    :: restores < RESTORES && disk[n] != 0 ->
        if
        RESTORE(0) RESTORE(1) RESTORE(2) RESTORE(3) RESTORE(4) RESTORE(5) RESTORE(6)
        :: else
        fi
    :: d_step {
        takeovers < TAKEOVERS && entries < ENTRIES && IN(MEMBERS(n), n) && MEMBERS(n) != BIT(n) ->
        create_entry(BIT(n), BIT(n), REMOVED(n), KNOWN(n), entries, entries);
        printf("node %d takes over with entry %d\n", n, entries);
        reset(n, next); takeovers++
    }
    :: d_step { !RULE(2) -> printf("node %d restarts\n", n); stopped_by[n] = 0 }
    :: else
    fi
}

active proctype cluster() {
    d_step { entry[0] = STATE(1, 1, 1, 0, 1, 0, 0); disk[0] = entry[0] };
    do
    :: atomic {
        if
        :: n = 0
        :: disk[1] != 0 -> n = 1
        :: disk[2] != 0 -> n = 2
        fi;
        if
        :: act()
        :: if
           :: p = 0
           :: p = 1
           :: p = 2
           fi;
           if
           :: d_step {
               p != n && IN(KNOWN(n) | stopped_by[n], p) ->
               printf("node %d calls node %d\n", n, p);
               call(n, p)
           }
           :: MAY_LEAD(n) ->
               if
               :: answering = BIT(n)
               :: answering = 7 - BIT((n + 1) % 3)
               :: answering = 7 - BIT((n + 2) % 3)
               :: answering = 7
               fi;
               lead()
           :: else
           fi
        fi;
        d_step { n = 0; p = 0; answering = 0 }
    }
    /* All runs end in one state, so that settling adds no states to the search. */
    :: d_step {
        settle();
        for (i : 0 .. 2) { reset(i, 0) };
        for (i : 0 .. ENTRIES) { entry[i] = 0 };
        entries = 0; archive = 0; restores = 0; takeovers = 0; answering = 0
    };
        break
    od
}
