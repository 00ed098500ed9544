import { expect, it } from 'vitest'
import { nodeInfo } from '../../test/support/cluster/node-info.ts'
import type { NodeInfo, NodeRow } from '../home/cluster-contract.ts'
import { PeerChallenge } from './peer-challenge.ts'

const secret = Buffer.alloc(32, 1).toString('base64url')
const rowOf = (name: string, info: Partial<NodeInfo>): NodeRow => ({
  name,
  joined: 1,
  beat: 1,
  draining: false,
  about: { ...nodeInfo, ...info },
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
})
