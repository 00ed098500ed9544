/** Random visits of both ways, for a short while. HEADRACE_MINUTES says how long, and HEADRACE_SEED begins elsewhere. */
import { test } from 'vitest'
import { rounds } from '../../support/sample.ts'
import { compareByChance } from './chance.ts'

const ms = Number(process.env['HEADRACE_MINUTES'] ?? rounds({ some: 0.25, all: 1 })) * 60_000

test('random visits see the same on both ways', { timeout: ms + 200_000 }, async () => {
  const until = performance.now() + ms
  console.info(await compareByChance(Number(process.env['HEADRACE_SEED'] ?? 1_000), () => performance.now() < until))
})
