/**
 * Sends the same random visits to the fast path and to Fastify. A visit is the sequence of writes on one connection.
 * HEADRACE_VISITS sets the number of visits.
 */
import { test } from 'vitest'
import { testSeed } from '../../support/random-seed.ts'
import { repeatCount } from '../../support/tiers.ts'
import { compareRandomVisits } from './random-requests.ts'

const count = Number(process.env['HEADRACE_VISITS'] ?? repeatCount({ some: 1_000, all: 3_000 }))

test('random request sequences get the same responses from the fast path and from Fastify', {
  timeout: 200_000 + count * 100,
}, async () => {
  await compareRandomVisits(testSeed, (visits) => visits < count)
})
