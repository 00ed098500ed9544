/** Runs the histories that detect the planted faults, on the real build. `npm run simulate -- planted` checks that they still do. */
import { expect, test } from 'vitest'
import { optionsFor, pinnedSeeds } from './planted.ts'
import { runHistories } from './simulate.ts'

const commands = new Set(Object.entries(pinnedSeeds).map(([name, seed]) => [...optionsFor(name), '--seed', seed].join(' ')))
const runs = [...commands].map((command) => command.split(' '))

test(`every guarantee holds in the ${runs.length} pinned histories`, { timeout: 1_800_000 }, async () => {
  expect(await runHistories(runs)).toEqual({ histories: runs.length, violations: '' })
})
