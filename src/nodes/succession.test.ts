import { expect, it } from 'vitest'
import type { Census, NodeRow } from '../home/nodes-contract.ts'
import { Signs } from './signs.ts'
import { successorOf } from './succession.ts'

const node = (name: string, joined: number, fit = true): NodeRow => ({
  name,
  joined,
  beat: 1,
  draining: false,
  about: { host: '127.0.0.1', port: 1, url: null, version: '0', commands: [], seen: 0, fit },
})

/** 'a' has left home to 'b'. */
const left = (b: NodeRow): Census => ({
  ownership: { node: 'a', owner: 'one', epoch: 1, reign: 'one:1', closed: true, successor: 'b', ended: false, silentMs: 0 },
  batch: 1,
  server: 'one',
  secret: '',
  nodes: [node('a', 1), b],
})

it('home is handed to the newest node that can serve it', () => {
  const signs = new Signs()
  const census = { ...left(node('b', 2)), nodes: [node('a', 1), node('b', 2), node('c', 3, false)] }
  signs.hear(census)
  expect(successorOf({ self: 'a', census, signs })).toBe('b')
  expect(successorOf({ self: 'b', census, signs })).toBe('a')
})
