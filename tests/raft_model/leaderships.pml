/*
 * A Spin model of Raft with leadership ids, for three nodes. scripts/testing/check-model runs it.
 *
 * A node's disk may be replaced by an earlier image of itself. The node then forgets votes, so a
 * term can have two leaders, and a term and an index no longer name one entry. The rules are:
 *
 * 1. The winner of an election takes a fresh id, and all its entries belong to that leadership.
 *    A point is (term, id, index).
 * 2. An append's `prev` and its entries match only if both term and id are equal. Votes still
 *    order logs by last term and last index.
 * 3. Every message carries its sender's committed point. A candidate or leader counts a reply only
 *    if its own log contains that point. A higher term still makes it step down.
 * 4. A follower that hears from a second leadership in its current term moves to the next term,
 *    and drops the message.
 * 5. A follower never truncates a committed entry. If a leader of the same or a higher term
 *    contradicts such an entry, or reports that it lacks the follower's committed point, the
 *    follower records a fork and drops the message without adopting its term.
 * 6. An acknowledgement names the leadership that it answers, and a report of a fork names the
 *    point that the leader lacks. The receiver ignores one that does not apply to it, because it
 *    may have been restored while the message was in transit.
 *
 * Rule 4 also protects the index up to which a follower's log is known to match its leader's,
 * which heartbeats rely on. A follower must reset that index when it forgets its leader's id.
 *
 * The properties use ghost values, which the rules never read. Each entry has a serial number that
 * is unique for its index, and that of its predecessor. Each message has its sender's whole log.
 *
 * A. The members that count towards a commit have the same history up to that entry, and so has a
 *    follower that learns of the commit.
 * B. A log never splices two histories, and a node acknowledges only the entries that it holds.
 * C. A committed entry is removed from a node only by restoring that node.
 * D. A node records a fork only if the leader lacks an entry that the node has committed. Until
 *    the first restore there is no fork, and all nodes commit the same entry at each index.
 * E. A candidate counts no vote of a node whose committed entries, when it voted, it lacks.
 *
 * One step is a local action, or a message with the replies that it causes. Any message may be
 * lost. A leader may send any entry at any time, which covers every choice of the next index and
 * repeated appends. A node that has recorded a fork keeps running, although a real one rejoins.
 *
 * The model omits snapshots, compaction, membership changes, pre-votes, reads, unsynced writes,
 * appends of several entries, peers without ids, and images that include memory. It checks no
 * liveness property, and does not limit how many nodes record a fork.
 */

/* The bounds. */
#ifndef TERMS
#define TERMS 2         /* the highest term */
#endif
#ifndef LOG
#define LOG 2           /* the entries in a log, including no-ops */
#endif
#ifndef RESTORES
#define RESTORES 1      /* the restores of all nodes together */
#endif
#ifndef DELAY
#define DELAY 0         /* 1: one message at a time may stay in transit for any number of steps */
#endif
#ifndef SYMMETRY
#define SYMMETRY 1      /* 0: do not renumber the nodes, which makes a trace readable */
#endif

/* The switches for searches that must find a counterexample. */
#ifndef WITHOUT
#define WITHOUT 0       /* the rule to disable, from 2 to 6 */
#endif
#ifndef KEEP_AGREED
#define KEEP_AGREED 0   /* 1: a follower keeps `agreed` when it forgets its leader's id */
#endif
#ifndef ONLY
#define ONLY 0          /* the only property to check, from 'A' to 'F' */
#endif

#define RULE(number) (WITHOUT != number)

/* F says that no fork is ever recorded. It is false, and is checked only on request. */
#define CHECKED(name) (ONLY == name || (ONLY == 0 && name != 'F'))
#define CHECK(name, condition) property = !CHECKED(name) || (condition); assert(property)

/* An entry is packed into 15 bits. Index 0 of every log holds the entry 0. */
#define ENTRY(term, id, serial, parent) ((term) << 12 | (id) << 8 | (serial) << 4 | (parent))
#define TERM(entry) ((entry) >> 12)
#define ID(entry) ((entry) >> 8 & 15)
#define SERIAL(entry) ((entry) >> 4 & 15)
#define PARENT(entry) ((entry) & 15)

#define MATCH(a, b) (TERM(a) == TERM(b) && (ID(a) == ID(b) || !RULE(2)))
#define MIN(a, b) ((a) < (b) -> (a) : (b))

#define FOLLOWER 0
#define CANDIDATE 1
#define LEADER 2

mtype = { Vote, Granted, Refused, Append, Heartbeat, Appended, Forked };

typedef Disk {
    byte term;
    byte vote;          /* the node plus 1, or 0 */
    byte commit;
    byte last;
    short log[LOG + 1]  /* 0 after `last` */
}

typedef Message {
    mtype kind;         /* 0 if there is no message */
    byte from;          /* the node plus 1 */
    byte to;            /* the node plus 1 */
    byte id;            /* the sender's leadership; in Appended, the one that it answers */
    byte index;         /* Append: of `prev`; Appended: the last match; Forked: of `lacked` */
    short lacked;       /* Forked: the entry that the leader lacks */
    /* The rules read only the term, the committed point, the last entry of a candidate, and
       `prev` and its successor in an append. The rest is a ghost value. */
    Disk sender
}

Disk disk[3];
byte role[3];
byte leadership[3];     /* the id of the node's own leadership or of the one it follows, or 0 */
byte agreed[3];         /* how far a follower's log is known to match its leader's */

#define EMPTY 0
#define TAKEN 1
#define RESTORED 2

#if RESTORES > 0
Disk image[RESTORES];
byte image_state[RESTORES];
byte image_node[RESTORES]; /* the node plus 1, or 0 */
#endif
bool any_restored;

byte ids;
byte serials[LOG + 1];  /* the entries created so far at each index */

Message wire;           /* the message that the current step delivers */
#if DELAY
Message delayed;
#endif

byte n;                 /* the node that acts in the current step */
bool fork_first;        /* whether the current step applies rule 5 before rule 4 */

/* Temporary values within one d_step. */
hidden byte i, other, limit, peer, known, same, property;
hidden Disk blank, spare;

#define me disk[n]
#define them wire.sender

/* Whether the acting node's log contains a point. */
#define HOLDS(index, entry) ((index) <= me.last && MATCH(me.log[index], entry))
#define HOLDS_THEIR_COMMIT HOLDS(them.commit, them.log[them.commit])
#define CONTRADICTS(index) \
    ((index) <= me.commit && (index) <= them.last && !MATCH(me.log[index], them.log[index]))
#define IS_UP_TO_DATE \
    (TERM(them.log[them.last]) > TERM(me.log[me.last]) || \
     (TERM(them.log[them.last]) == TERM(me.log[me.last]) && them.last >= me.last))

inline copy_disk(target, source) {
    target.term = source.term;
    target.vote = source.vote;
    target.commit = source.commit;
    target.last = source.last;
    for (i : 1 .. LOG) { target.log[i] = source.log[i] }
}

inline clear_message(message) {
    copy_disk(message.sender, blank);
    message.kind = 0; message.from = 0; message.to = 0;
    message.id = 0; message.index = 0; message.lacked = 0
}

inline move_message(new, old) {
    copy_disk(new.sender, old.sender);
    new.kind = old.kind; new.from = old.from; new.to = old.to;
    new.id = old.id; new.index = old.index; new.lacked = old.lacked;
    clear_message(old)
}

/* Replaces the message on the wire with one from the acting node to `peer`. */
inline send(message_kind, message_id, message_index) {
    wire.kind = message_kind; wire.from = n + 1; wire.to = peer + 1;
    wire.id = message_id; wire.index = message_index;
    copy_disk(them, me);
    them.vote = 0
}

/* Sets `same` to whether two logs really have the same first `length` entries. */
inline compare(a, b, length) {
    same = true;
    for (i : 1 .. length) { same = same && SERIAL(a.log[i]) == SERIAL(b.log[i]) }
}

inline become_follower() {
    role[n] = FOLLOWER; leadership[n] = 0; agreed[n] = 0
}

inline enter_term(new_term) {
    me.term = new_term; me.vote = 0;
    become_follower()
}

inline adopt_higher_term() {
    if
    :: them.term > me.term -> enter_term(them.term)
    :: else
    fi
}

inline create_entry() {
    me.last++;
    serials[me.last]++;
    assert(me.term < 8 && ids < 16 && serials[me.last] < 16);
    me.log[me.last] = ENTRY(me.term, leadership[n], serials[me.last], SERIAL(me.log[me.last - 1]))
}

inline commit_up_to(new_commit) {
    if
    :: new_commit > me.commit ->
        me.commit = new_commit;
        compare(me, them, me.commit);
        CHECK('A', same);
        for (other : 0 .. 2) {
            limit = MIN(me.commit, disk[other].commit);
            compare(me, disk[other], limit);
            CHECK('D', same || any_restored)
        }
    :: else
    fi
}

inline handle_vote() {
    adopt_higher_term();
    if
    :: them.term == me.term && role[n] == FOLLOWER && leadership[n] == 0 &&
       (me.vote == 0 || me.vote == peer + 1) && IS_UP_TO_DATE ->
        me.vote = peer + 1;
        send(Granted, 0, 0)
    :: else -> send(Refused, 0, 0)
    fi
}

/* With three nodes, the acting node and one reply are a majority. */
inline handle_reply() {
    adopt_higher_term();
    if
    :: them.term == me.term && (HOLDS_THEIR_COMMIT || !RULE(3)) ->
        if
        :: wire.kind == Granted && role[n] == CANDIDATE ->
            compare(me, them, them.commit);
            CHECK('E', same);
            ids++;
            role[n] = LEADER; leadership[n] = ids;
            create_entry()
        :: wire.kind == Appended && role[n] == LEADER && (wire.id == leadership[n] || !RULE(6)) &&
           TERM(me.log[wire.index]) == me.term ->
            commit_up_to(wire.index)
        :: else
        fi
    :: else
    fi;
    if
    :: them.term == me.term && role[n] == LEADER && !HOLDS_THEIR_COMMIT ->
        wire.lacked = them.log[them.commit];
        send(Forked, leadership[n], them.commit)
    :: else -> clear_message(wire)
    fi
}

inline accept_entry(at) {
    if
    :: !HOLDS(at, them.log[at]) ->
        CHECK('C', at > me.commit);
        for (i : at .. LOG) { me.log[i] = 0 };
        me.log[at] = them.log[at];
        me.last = at;
        CHECK('B', PARENT(me.log[at]) == SERIAL(me.log[at - 1]))
    :: else
    fi
}

/* Answers an append or a heartbeat that has passed rules 4 and 5. */
inline follow() {
    adopt_higher_term();
    role[n] = FOLLOWER; leadership[n] = wire.id;
    if
    :: wire.kind == Append && !HOLDS(wire.index, them.log[wire.index]) -> send(Refused, 0, 0)
    :: else ->
        if
        :: wire.kind == Append ->
            wire.index++;
            accept_entry(wire.index);
            agreed[n] = (wire.index > agreed[n] -> wire.index : agreed[n])
        :: else -> wire.index = agreed[n]
        fi;
        /* A delayed heartbeat may be older than some of the agreed entries. */
        limit = MIN(wire.index, them.last);
        compare(me, them, limit);
        CHECK('B', same);
        limit = MIN(them.commit, wire.index);
        commit_up_to(limit);
        send(Appended, wire.id, wire.index)
    fi
}

#define IS_SECOND_LEADERSHIP (RULE(4) && them.term == me.term && known != 0 && known != wire.id)
#define SHOWS_FORK (RULE(5) && ( \
    (wire.kind == Append && (CONTRADICTS(wire.index) || CONTRADICTS(wire.index + 1))) || \
    (wire.kind == Forked && \
     (!RULE(6) || (wire.index <= me.commit && HOLDS(wire.index, wire.lacked))))))

inline handle_leader_message() {
    known = leadership[n];
    if
    :: known == 0 && TERM(me.log[me.last]) == me.term -> known = ID(me.log[me.last])
    :: else
    fi;
    /* A d_step takes the first option that is enabled. */
    if
    :: them.term < me.term -> wire.lacked = 0; send(Refused, 0, 0)
    :: SHOWS_FORK && (fork_first || !IS_SECOND_LEADERSHIP) ->
        printf("node %d records a fork\n", n);
        compare(me, them, me.commit);
        CHECK('D', !same && any_restored);
        CHECK('F', false);
        clear_message(wire)
    :: IS_SECOND_LEADERSHIP ->
        if
        :: me.term < TERMS -> enter_term(me.term + 1)
        :: else
        fi;
        clear_message(wire)
    :: wire.kind == Forked -> clear_message(wire)
    :: else -> follow()
    fi
}

inline receive() {
    n = wire.to - 1; peer = wire.from - 1;
    printf("node %d receives %e from node %d: term %d, id %d, index %d, commit %d\n",
           n, wire.kind, peer, them.term, wire.id, wire.index, them.commit);
    if
    :: wire.kind == Vote -> handle_vote()
    :: wire.kind == Append || wire.kind == Heartbeat || wire.kind == Forked ->
        handle_leader_message()
    :: else -> handle_reply()
    fi;
    fork_first = false
}

/* Sends a request to either of the other nodes. */
inline request(request_kind, prev) {
    if
    :: d_step { peer = (n + 1) % 3; send(request_kind, leadership[n], prev) }
    :: d_step { peer = (n + 2) % 3; send(request_kind, leadership[n], prev) }
    fi
}

#define IMAGE_ACTIONS(k) \
    :: d_step { \
        image_state[k] == EMPTY && (k == 0 || image_state[0] != EMPTY) -> \
        printf("image %d is taken of node %d\n", k, n); \
        copy_disk(image[k], me); image_node[k] = n + 1; image_state[k] = TAKEN \
    } \
    :: d_step { \
        image_state[k] == TAKEN && image_node[k] == n + 1 -> \
        printf("node %d is restored from image %d\n", n, k); \
        copy_disk(me, image[k]); copy_disk(image[k], blank); \
        image_node[k] = 0; image_state[k] = RESTORED; any_restored = true; \
        become_follower() \
    }

inline act() {
    if
#if RESTORES > 0
    IMAGE_ACTIONS(0)
#endif
#if RESTORES > 1
    IMAGE_ACTIONS(1)
#endif
#if RESTORES > 2
#error "the model has two images"
#endif
    :: d_step {
        role[n] != LEADER && me.term < TERMS && me.last < LOG ->
        enter_term(me.term + 1);
        printf("node %d campaigns in term %d\n", n, me.term);
        role[n] = CANDIDATE; me.vote = n + 1
    }
    :: role[n] == CANDIDATE -> request(Vote, 0)
    :: d_step {
        role[n] == LEADER && me.last < LOG ->
        printf("node %d proposes an entry\n", n);
        create_entry()
    }
    :: role[n] == LEADER ->
        do
        :: wire.index + 1 < me.last -> wire.index++
        :: break
        od;
        request(Append, wire.index)
    :: role[n] == LEADER -> request(Heartbeat, 0)
    :: d_step {
        role[n] != FOLLOWER || leadership[n] != 0 ->
        printf("node %d restarts, steps down or forgets its leader\n", n);
        known = agreed[n];
        become_follower();
        agreed[n] = (KEEP_AGREED -> known : 0)
    }
#if DELAY
    :: d_step { delayed.kind != 0 && delayed.to == n + 1 -> move_message(wire, delayed) }
#endif
    :: else
    fi
}

/*
 * The nodes are interchangeable, so each step ends by sorting them. The search then visits fewer
 * states that differ only in the numbers of the nodes. Any key is valid for this purpose.
 */
#define KEY(x) \
    (disk[x].term << 26 | disk[x].log[disk[x].last] >> 8 << 19 | disk[x].last << 16 | \
     disk[x].commit << 13 | role[x] << 11 | leadership[x] << 7 | agreed[x] << 4 | \
     (disk[x].vote == 0) << 3 | (disk[x].vote == x + 1) << 2)
#define SWAP(a, b) known = a; a = b; b = known
#define RENUMBER(node, x, y) node = (node == x + 1 -> y + 1 : (node == y + 1 -> x + 1 : node))

inline order(x, y) {
    if
    :: SYMMETRY && KEY(x) < KEY(y) ->
        copy_disk(spare, disk[x]); copy_disk(disk[x], disk[y]); copy_disk(disk[y], spare);
        SWAP(role[x], role[y]); SWAP(leadership[x], leadership[y]); SWAP(agreed[x], agreed[y]);
        for (i : 0 .. 2) { RENUMBER(disk[i].vote, x, y) };
#if RESTORES > 0
        for (i : 0 .. RESTORES - 1) {
            RENUMBER(image[i].vote, x, y); RENUMBER(image_node[i], x, y)
        };
#endif
#if DELAY
        RENUMBER(delayed.from, x, y); RENUMBER(delayed.to, x, y);
#endif
        skip
    :: else
    fi
}

active proctype cluster() {
    do
    :: atomic {
        if
        :: n = 0
        :: n = 1
        :: n = 2
        fi;
        act();
        do
        :: wire.kind == 0 -> break
        :: d_step { wire.kind != 0 -> receive() }
        /* The order of rules 4 and 5 is left open. */
        :: !fork_first && (wire.kind == Append || wire.kind == Forked) &&
           them.term == disk[wire.to - 1].term && wire.id != leadership[wire.to - 1] &&
           disk[wire.to - 1].commit > 0 ->
            fork_first = true
        /* Only replies need to be lost, because a lost request is the same as no request. */
        :: d_step {
            wire.kind != 0 && wire.kind != Vote && wire.kind != Append && wire.kind != Heartbeat &&
            !fork_first -> clear_message(wire)
        }
#if DELAY
        :: d_step {
            wire.kind != 0 && delayed.kind == 0 && !fork_first ->
            printf("%e from node %d is delayed\n", wire.kind, wire.from - 1);
            move_message(delayed, wire)
        }
#endif
        od;
        skip;
        d_step { order(0, 1); order(1, 2); order(0, 1); n = 0 }
    }
    od
}
