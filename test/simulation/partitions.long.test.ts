/** Runs the simulation of an app with partitions. */
import { beforeAll, expect, test } from 'vitest'
import { repeatCount, sampledRarely, timeoutOfMinutes } from '../support/sample.ts'
import { findPlanted, simulationFaults } from './planted.ts'
import { root, simulate } from './simulate.ts'

const timeout = timeoutOfMinutes({ some: 15, all: 60 })

beforeAll(() => simulate('--help'))

async function expectNoViolation(histories: number, options: string): Promise<void> {
  const output = await simulate('--seeds', String(histories), '--tries', '0', ...options.split(' '))
  expect(output).toContain(`Histories: ${histories}, with a violation: 0.`)
}

test.each([
  { app: '4 partitions that share their tables', options: '--partitions 4 --seconds 20', histories: repeatCount({ some: 4, all: 60 }) },
  { app: '3 shards', options: '--partitions 3 --shards --seconds 20', histories: repeatCount({ some: 2, all: 30 }) },
])('every guarantee holds in $histories histories of $app', { timeout }, ({ options, histories }) => expectNoViolation(histories, options))

// A commit has time for either the large history or one planted fault.
const large = '64 partitions on 16 nodes'
const partitionFaults = Object.keys(simulationFaults).filter((name) => name.includes('#partitions'))

for (const name of sampledRarely([large, ...partitionFaults]))
  if (name === large)
    test(`every guarantee holds with ${large}`, { timeout }, () =>
      expectNoViolation(repeatCount({ some: 1, all: 4 }), '--partitions 64 --nodes 16 --seconds 8'),
    )
  else
    test(`detects the planted fault '${name}' with the rule that it is named after`, { timeout: 600_000 }, async () => {
      const { violation, output } = await findPlanted(root, name, ['--seeds', '60', '--seconds', '10'])
      expect(violation, output).toContain(`violates '${/^[\w-]+/.exec(name)}'`)
    })
