import { expect, test } from 'vitest'
import type { NodeRow } from '../home/cluster-contract.ts'
import { MissingNodes } from './missing-nodes.ts'
import { FailureDetector } from './failure-detector.ts'

function watcher() {
  let now = 0
  const detector = new FailureDetector(() => now)
  const missed = new MissingNodes(() => now)
  const heartbeats = new Map<string, number>()
  /**
   * Advances the clock by `seconds`. During that time, home lists the `live` nodes, which write heartbeats, and the
   * `silent` nodes, which do not. Returns the nodes that are missing at the end. Each character is a node name.
   */
  return (seconds: number, live: string, silent = ''): string => {
    for (const until = now + seconds * 1_000; now < until; now += 500) {
      for (const name of live) heartbeats.set(name, now)
      const nodes = [...live, ...silent].map((name) => ({ name, beat: heartbeats.get(name) ?? 0, about: { fit: true } }) as NodeRow)
      detector.observe({ nodes })
      missed.observe({ nodes }, detector)
    }
    return missed
      .read()
      .flatMap(({ name, isUp }) => (isUp ? [] : name))
      .join('')
  }
}

test('an unresponsive node stays missing until it returns, even if home deletes it or another node restarts', () => {
  const pass = watcher()
  pass(2, 'abc')

  expect([pass(60, 'ab', 'c'), pass(60, 'ab'), pass(5, 'a'), pass(5, 'ad'), pass(2, 'ac')]).toEqual(['c', 'c', 'c', 'c', ''])
})

test('a node is not missing if a new node has replaced it, however soon', () => {
  for (const seconds of [0.5, 10]) {
    const pass = watcher()
    pass(2, 'abc')
    pass(seconds, 'ab', 'c')

    expect(pass(10, 'abd', 'c')).toBe('')
  }
})

test('if one of two dead nodes returns or is replaced, the other node is still missing', () => {
  for (const seconds of [0.5, 2, 10])
    for (const [comes, stays] of ['bc', 'cb', 'dc']) {
      const pass = watcher()
      pass(2, 'abc')
      pass(seconds, 'ac', 'b')
      pass(60, 'a', 'bc')

      expect(pass(5, `a${comes}`)).toBe(stays)
    }
})

test('a node that dies while another node restarts is still missing after that restart', () => {
  for (const comes of 'bd') {
    const pass = watcher()
    pass(2, 'abc')
    pass(2, 'ac')
    pass(10, 'a', 'c')

    expect([pass(5, `a${comes}`, 'c'), pass(5, `a${comes}e`, 'c')]).toEqual(['c', ''])
  }
})

test('a new node replaces a dead node, not a node that left cleanly long ago', () => {
  const pass = watcher()
  pass(2, 'abc')
  pass(200, 'ac')
  pass(10, 'a', 'c')

  expect(pass(5, 'ad', 'c')).toBe('')
})

test('a node is not missing if it left cleanly, even after a slow shutdown, or was never seen alive', () => {
  const pass = watcher()
  pass(2, 'abc', 'x')

  expect([pass(5, 'ab', 'x'), pass(5, 'a', 'bx'), pass(1, 'a', 'x')]).toEqual(['', 'b', ''])
})

test('a node is reported as missing for at most an hour', () => {
  const pass = watcher()
  pass(2, 'ab')
  pass(60, 'a', 'b')

  expect([pass(3_500, 'a'), pass(100, 'a')]).toEqual(['b', ''])
})
