import { expect, it } from 'vitest'
import type { NodeInfo, NodeRow } from '../home/cluster-contract.ts'
import { PeerChallenge } from './peer-challenge.ts'

const secret = Buffer.alloc(32, 1).toString('base64url')
const about: NodeInfo = { host: '127.0.0.1', port: 1, url: null, version: '0', commands: [], seen: 0, fit: true }
const rowOf = (name: string, info: Partial<NodeInfo>, beat = 1): NodeRow => ({
  name,
  joined: 1,
  beat,
  draining: false,
  about: { ...about, ...info },
})

/** Lets every node in `all` observe the current rows of all nodes, plus the rows in `copied`. */
function meet(all: readonly PeerChallenge[], copied: readonly NodeRow[] = []): void {
  const nodes = [...copied, ...all.map(({ nodeInfoFields: info }, index) => rowOf(`node-${index}`, info))]
  for (const each of all) each.observe({ nodes, secret })
}

it("two nodes derive the same key once each has read the other's challenge", () => {
  const [owner, standby] = [new PeerChallenge(), new PeerChallenge()]
  const nodes = [rowOf('a', owner.nodeInfoFields), rowOf('b', standby.nodeInfoFields)]
  expect(standby.observe({ nodes, secret })).toBe(true)
  expect(standby.credentialsFor(rowOf('a', owner.nodeInfoFields))).toBeNull()
  expect(standby.hasPendingProof).toBe(true)
  expect([owner.observe({ nodes, secret }), owner.observe({ nodes, secret })]).toEqual([true, false])
  const pass = standby.credentialsFor(rowOf('a', owner.nodeInfoFields))
  expect(owner.keyFor(pass?.identity ?? '')).toEqual(pass?.psk)
})

it("a key is not valid for a node of a copied database that listens at the owner's old address", () => {
  const [owner, standby, ownerOfCopy, standbyOfCopy] = [new PeerChallenge(), new PeerChallenge(), new PeerChallenge(), new PeerChallenge()]
  meet([owner, standby])
  meet([ownerOfCopy, standbyOfCopy], [rowOf('a', owner.nodeInfoFields), rowOf('b', standby.nodeInfoFields)])
  const [pass, passOfCopy] = [
    standby.credentialsFor(rowOf('a', owner.nodeInfoFields)),
    standbyOfCopy.credentialsFor(rowOf('c', ownerOfCopy.nodeInfoFields)),
  ]
  expect(standbyOfCopy.credentialsFor(rowOf('a', owner.nodeInfoFields))).toBeNull()
  expect(owner.keyFor(passOfCopy?.identity ?? expect.unreachable())).toBeNull()
  expect(ownerOfCopy.keyFor(pass?.identity ?? expect.unreachable())).not.toEqual(pass?.psk)
  expect(owner.keyFor('headrace')).toBeNull()
})

it.each([
  { beats: [7, 8, 9], isSubscriber: false, isProven: true },
  { beats: [7, 7, 7], isSubscriber: false, isProven: false },
  { beats: [7, 5_000, 5_000], isSubscriber: false, isProven: false },
  { beats: [7, 8, 9], isSubscriber: true, isProven: false },
])(
  'a 0.2.0 node with the heartbeats $beats (subscriber database: $isSubscriber) is proven: $isProven',
  ({ beats, isSubscriber, isProven }) => {
    const proofs = new PeerChallenge()
    for (const beat of beats) proofs.observe({ nodes: [rowOf('old', {}, beat)], secret, isSubscriber })
    const psk = Buffer.from(secret, 'base64url')
    expect(proofs.credentialsFor(rowOf('old', {}))).toEqual(isProven ? { identity: 'headrace', psk } : null)
    expect(proofs.keyFor('headrace')).toEqual(isProven ? psk : null)
  },
)

it('a 0.2.0 node is proven by the heartbeats that it writes after a replication subscription has ended', () => {
  const proofs = new PeerChallenge()
  const provenAt = [7, 8, 9, 10, 11].filter((beat) => {
    proofs.observe({ nodes: [rowOf('old', {}, beat)], secret, isSubscriber: beat <= 9 })
    return proofs.isProven(rowOf('old', {}))
  })
  expect(provenAt).toEqual([11])
})
