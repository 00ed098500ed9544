/** Table-driven tests for the failover rules. Each rule is evaluated on node 'b'. Unless a case says otherwise, node 'a' is the owner. */
import { describe, expect, it } from 'vitest'
import { nodeInfo } from '../../test/support/cluster/node-info.ts'
import type { NodeRow, Ownership } from '../home/cluster-contract.ts'
import { FailureDetector } from './failure-detector.ts'
import { hasNewerCommands, isOwnerLate, shouldTakeOver, type ElectionState, successorOf } from './election.ts'

interface NodeState {
  readonly joined?: number
  readonly draining?: boolean
  readonly fit?: boolean
  readonly commands?: readonly string[]
  readonly servers?: readonly string[]
  /** The age of the node's last heartbeat in milliseconds, as measured by node 'b'. */
  readonly silentMs?: number
}

/**
 * The cluster state for one test case. A node that is set to null is not listed in home. By default, home lists the
 * nodes 'a' and 'b', and nodes have joined in alphabetical order.
 */
interface Case extends Partial<Record<'a' | 'b' | 'c', NodeState | null>> {
  readonly ownership?: Partial<Ownership> | null
  readonly starting?: boolean
  readonly leftMs?: number
  readonly isWanted?: boolean
}

function situationOf({
  a = {},
  b = {},
  c = null,
  ownership = {},
  starting: isStarting = false,
  leftMs: vacantMs = 0,
  isWanted = false,
}: Case): ElectionState {
  const nodes = Object.entries({ a, b, c }).flatMap(([name, state], index) => {
    if (state === null) return []
    const { joined = index, draining = false, fit = true, commands = [], servers = [], silentMs = 0 } = state
    const about = { ...nodeInfo, commands, servers, fit }
    return [{ name, joined, beat: 0, draining, about, silentMs }]
  })
  let now = 0
  const failureDetector = new FailureDetector(() => now)
  const endMs = Math.max(...nodes.map(({ silentMs }) => silentMs))
  for (; now <= endMs; now++)
    failureDetector.observe({ nodes: nodes.map((node): NodeRow => ({ ...node, beat: Math.min(now, endMs - node.silentMs) })) })
  now = endMs
  const ofA = { node: 'a', owner: 'one', epoch: 1, term: 'one:1', closed: false, successor: null, ended: false, silentMs: 0 }
  const clusterState = { ownership: ownership === null ? null : { ...ofA, ...ownership }, batch: 1, server: 'one', secret: '', nodes }
  return { self: 'b', clusterState, failureDetector, isStarting, vacantMs, isWanted }
}

describe('shouldTakeOver', () => {
  const draining = { draining: true }
  it.each<[boolean, string, Case]>([
    [true, 'home has never had an owner', { ownership: null }],
    [false, 'the owner sends heartbeats', {}],
    [true, 'the owner sends heartbeats but cannot serve home', { a: { fit: false } }],
    [false, 'only a third node cannot serve home', { c: { fit: false } }],
    [true, 'home no longer lists the owner', { a: null }],

    [false, 'the owner has been silent for 1,999 ms', { a: { silentMs: 1_999 } }],
    [true, 'the owner has been silent for 2,000 ms', { a: { silentMs: 2_000 } }],
    [false, 'only a third node is silent', { c: { silentMs: 2_000 } }],
    [false, "the owner's session has ended, after 1,499 ms of silence", { ownership: { ended: true }, a: { silentMs: 1_499 } }],
    [true, "the owner's session has ended, after 1,500 ms of silence", { ownership: { ended: true }, a: { silentMs: 1_500 } }],

    [false, 'it starts 749 ms after the last heartbeat of an ended session', { starting: true, ownership: { ended: true, silentMs: 749 } }],
    [true, 'it starts 750 ms after the last heartbeat of an ended session', { starting: true, ownership: { ended: true, silentMs: 750 } }],
    [false, 'it starts, and the session of a silent owner is still open', { starting: true, ownership: { silentMs: 60_000 } }],
    [false, "it is a standby, and only the server's clock says that the owner is silent", { ownership: { ended: true, silentMs: 60_000 } }],

    [
      true,
      'it was started for a partition, and both clocks show silence',
      { isWanted: true, ownership: { silentMs: 2_000 }, a: { silentMs: 750 } },
    ],
    [
      false,
      "it was started for a partition, and only the server's clock does",
      { isWanted: true, ownership: { silentMs: 60_000 }, a: { silentMs: 749 } },
    ],
    [
      false,
      'it was started for a partition whose owner is only slow',
      { isWanted: true, ownership: { silentMs: 1_999 }, a: { silentMs: 1_999 } },
    ],

    [true, 'the owner has left without naming a successor', { ownership: { closed: true } }],
    [true, 'it is the named successor', { ownership: { closed: true, successor: 'b' } }],
    [false, 'another node was named 999 ms ago', { ownership: { closed: true, successor: 'c' }, leftMs: 999 }],
    [true, 'another node was named 1,000 ms ago', { ownership: { closed: true, successor: 'c' }, leftMs: 1_000 }],
    [false, 'another node was just named by an owner that is no longer listed', { ownership: { closed: true, successor: 'c' }, a: null }],

    [true, 'its own previous process was the owner', { ownership: { node: 'b' } }],
    [true, 'its own previous process was the owner, although it drains', { ownership: { node: 'b' }, b: draining }],
    [false, 'it has just handed home to another node', { ownership: { node: 'b', closed: true, successor: 'a' } }],

    [false, 'it drains, and a third node can replace the silent owner', { a: { silentMs: 2_000 }, b: draining, c: {} }],
    [false, 'it drains, and another node can be the first owner', { ownership: null, b: draining }],
    [true, 'it drains, and no other node can replace the silent owner', { a: { silentMs: 2_000 }, b: draining }],
    [false, 'it drains, and so does a healthy owner', { a: draining, b: draining }],
  ])('is %s for a node if %s', (expected, _, scenario) => {
    expect(shouldTakeOver(situationOf(scenario))).toBe(expected)
  })
})

describe('successorOf', () => {
  it.each<[string | null, string, Case]>([
    ['c', 'it has joined last', { c: {} }],
    ['a', 'it has joined last', { a: { joined: 9 }, c: {} }],
    ['a', 'the newest node cannot serve home', { c: { fit: false } }],
    ['a', 'the newest node drains', { c: { draining: true } }],
    ['c', 'it has been silent for 999 ms', { c: { silentMs: 999 } }],
    ['a', 'the newest node has been silent for 1,000 ms', { c: { silentMs: 1_000 } }],
    [null, 'there is no other node', { a: null }],
  ])('is %s if %s', (expected, _, scenario) => {
    expect(successorOf(situationOf(scenario))).toBe(expected)
  })
})

describe('isOwnerLate', () => {
  it.each<[boolean, string, Case]>([
    [false, 'there is no owner', { ownership: null }],
    [false, 'the owner has been silent for 1,499 ms', { a: { silentMs: 1_499 } }],
    [true, 'the owner has been silent for 1,500 ms', { a: { silentMs: 1_500 } }],
  ])('is %s if %s', (expected, _, scenario) => {
    expect(isOwnerLate(situationOf(scenario))).toBe(expected)
  })
})

describe('hasNewerCommands', () => {
  const [old, extended] = [{ commands: ['buy'] }, { commands: ['buy', 'refund'] }]
  it.each<[boolean, string, Case]>([
    [true, 'it has joined later, with a command that the owner lacks', { a: old, b: extended }],
    [false, 'it has joined earlier, with a command that the owner lacks', { a: { ...old, joined: 9 }, b: extended }],
    [true, 'it has joined later, with a database that the owner lacks', { a: old, b: { ...old, servers: ['wallet'] } }],
    [false, 'it has the same commands as the owner', { a: old, b: old }],
    [false, 'it has fewer commands than the owner', { a: extended, b: old }],
    [false, 'it drains', { a: old, b: { ...extended, draining: true } }],
    [false, 'it is the owner', { ownership: { node: 'b' }, b: extended }],
    [false, 'there is no owner', { ownership: null, b: extended }],
    [false, 'home does not list it', { b: null }],
  ])('is %s for a node if %s', (expected, _, scenario) => {
    expect(hasNewerCommands(situationOf(scenario))).toBe(expected)
  })
})
