import { expect, it } from 'vitest'
import type { NodeAbout, NodeRow } from '../home/cluster-contract.ts'
import { Proofs } from './peer-challenge.ts'

const secret = Buffer.alloc(32, 1).toString('base64url')
const about: NodeAbout = { host: '127.0.0.1', port: 1, url: null, version: '0', commands: [], seen: 0, fit: true }
const rowOf = (name: string, told: Partial<NodeAbout>, beat = 1): NodeRow => ({
  name,
  joined: 1,
  beat,
  draining: false,
  about: { ...about, ...told },
})

/** Each reads the rows of all. */
function meet(all: readonly Proofs[], copied: readonly NodeRow[] = []): void {
  const nodes = [...copied, ...all.map(({ told }, index) => rowOf(`node-${index}`, told))]
  for (const each of all) each.hear({ nodes, secret })
}

it('two nodes have one key once each has read what the other wrote', () => {
  const [owner, standby] = [new Proofs(), new Proofs()]
  const nodes = [rowOf('a', owner.told), rowOf('b', standby.told)]
  expect(standby.hear({ nodes, secret })).toBe(true)
  expect(standby.passTo(rowOf('a', owner.told))).toBeNull()
  expect(standby.isAwaited).toBe(true)
  expect([owner.hear({ nodes, secret }), owner.hear({ nodes, secret })]).toEqual([true, false])
  const pass = standby.passTo(rowOf('a', owner.told))
  expect(owner.keyFor(pass?.identity ?? '')).toEqual(pass?.psk)
})

it('a key opens no node of another database that listens where the owner did', () => {
  const [owner, standby, ownerOfCopy, standbyOfCopy] = [new Proofs(), new Proofs(), new Proofs(), new Proofs()]
  meet([owner, standby])
  meet([ownerOfCopy, standbyOfCopy], [rowOf('a', owner.told), rowOf('b', standby.told)])
  const [pass, passOfCopy] = [standby.passTo(rowOf('a', owner.told)), standbyOfCopy.passTo(rowOf('c', ownerOfCopy.told))]
  expect(standbyOfCopy.passTo(rowOf('a', owner.told))).toBeNull()
  expect(owner.keyFor(passOfCopy?.identity ?? expect.unreachable())).toBeNull()
  expect(ownerOfCopy.keyFor(pass?.identity ?? expect.unreachable())).not.toEqual(pass?.psk)
  expect(owner.keyFor('headrace')).toBeNull()
})

it.each([
  { beats: [7, 8, 9], isSubscriber: false, isProven: true },
  { beats: [7, 7, 7], isSubscriber: false, isProven: false },
  { beats: [7, 5_000, 5_000], isSubscriber: false, isProven: false },
  { beats: [7, 8, 9], isSubscriber: true, isProven: false },
])('a node of 0.2.0 with the signs $beats, in a subscriber: $isSubscriber, is proven: $isProven', ({ beats, isSubscriber, isProven }) => {
  const proofs = new Proofs()
  for (const beat of beats) proofs.hear({ nodes: [rowOf('old', {}, beat)], secret, isSubscriber })
  const psk = Buffer.from(secret, 'base64url')
  expect(proofs.passTo(rowOf('old', {}))).toEqual(isProven ? { identity: 'headrace', psk } : null)
  expect(proofs.keyFor('headrace')).toEqual(isProven ? psk : null)
})

it('a node of 0.2.0 is proven by the signs that it gives after a subscription has ended', () => {
  const proofs = new Proofs()
  const provenAt = [7, 8, 9, 10, 11].filter((beat) => {
    proofs.hear({ nodes: [rowOf('old', {}, beat)], secret, isSubscriber: beat <= 9 })
    return proofs.isProven(rowOf('old', {}))
  })
  expect(provenAt).toEqual([11])
})
