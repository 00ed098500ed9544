/** Runs the simulation with several seeds. The simulation runs in child processes and uses the built package. */
import { execFileSync } from 'node:child_process'
import { beforeAll, expect, test } from 'vitest'
import { repeatCount, sampled, sampledRarely } from '../support/sample.ts'
import { findPlanted, simulationFaults } from './planted.ts'
import { root, simulate } from './simulate.ts'

// Compiles the simulation if it has changed. This is done once, before several simulation processes run concurrently.
beforeAll(() => simulate('--help'))

test('the same seed produces the same history in two separate processes', async () => {
  const historyOf = (output: string): string => output.slice(0, output.indexOf('\nHistories: '))
  const [first = '', second = ''] = (await Promise.all([1, 2].map(() => simulate('--seed', '7', '--seconds', '6', '--tell')))).map(
    historyOf,
  )
  expect(first).toContain('FAULT')
  expect(second).toBe(first)
})

test('a power cut that follows a kill loses only commits that were not synced', () => {
  const output = execFileSync(process.execPath, ['.cache/simulation/files/power-cuts.js'], { cwd: root, encoding: 'utf8' })
  const fewestRows = Math.min(...JSON.parse(output))
  expect(fewestRows).toBeGreaterThanOrEqual(10)
  expect(fewestRows).toBeLessThan(20)
})

const histories = repeatCount({ some: 15, all: 120 })

test(`every guarantee holds in each of ${histories} simulated histories`, { timeout: 600_000 }, async () => {
  const output = await simulate('--seeds', String(histories), '--seconds', '20')
  expect(output).toContain(`Histories: ${histories}, with a violation: 0.`)
})

const interrupted = repeatCount({ some: 6, all: 40 })

test(`every guarantee holds in ${interrupted} histories that interrupt two-phase commits`, { timeout: 600_000 }, async () => {
  const layouts = ['--databases', 'home-and-server,home-and-two-servers', '--beside', 'none']
  const faults = ['--faults', 'interruptBatch,interruptBatch,failover,slowCommits']
  const output = await simulate('--seeds', String(interrupted), '--seconds', '20', ...layouts, ...faults)
  expect(output).toContain(`Histories: ${interrupted}, with a violation: 0.`)
})

// These tests cover only a sample of the planted faults. `npm run simulate -- planted` checks all of them.
const rules = ['once', 'all-or-none', 'all-or-none/validation', 'no-surprise']
const beyondOneDatabase = ['redo@two-files', 'vote@two-servers', 'told+events', 'undo+sagas']

test.each(sampled(rules, 1))("detects a planted fault that violates the rule '%s'", async (rule) => {
  const { violation, output } = await findPlanted(root, rule, ['--seeds', '60', '--seconds', '20'])
  expect(violation, output).toContain(`violates '${rule.split('/')[0]}'`)
})

test.each(sampledRarely(beyondOneDatabase))(
  "detects the planted fault '%s', which needs a second database, a queue or sagas",
  async (name) => {
    const { violation, output } = await findPlanted(root, name, ['--seeds', '60', '--seconds', '20'])
    expect(violation, output).not.toBeNull()
  },
)

const severalNodesFaults = Object.keys(simulationFaults).filter((name) => name.endsWith('@home-and-server'))

test.each(sampledRarely(severalNodesFaults))("detects the planted fault '%s' in an app with several nodes and databases", async (name) => {
  const { violation, output } = await findPlanted(root, name, ['--seeds', '60', '--seconds', '20'])
  expect(violation, output).not.toBeNull()
})

const followUpFaults = Object.keys(simulationFaults).filter((name) => name.endsWith('+follow-ups') && !name.includes('#partitions'))

test.each(sampledRarely(followUpFaults))("detects the planted fault '%s' with the rule that it is named after", async (name) => {
  const { violation, output } = await findPlanted(root, name, ['--seeds', '100', '--seconds', '10'])
  expect(violation, output).toContain(`violates '${/^[\w-]+/.exec(name)}'`)
})

test('shrinks a failing history to the few faults and requests that reproduce the violation', async () => {
  const { output } = await findPlanted(root, 'one-owner', ['--seeds', '60', '--tries', '60'])
  const [, all, enough] = /Of (\d+) faults and requests, (\d+) are enough/.exec(output) ?? []
  expect(Number(enough), output).toBeLessThan(Number(all) / 3)
  const [, short] = output.split('are enough:')
  expect(short).toContain('VIOLATION of one-owner')
})
