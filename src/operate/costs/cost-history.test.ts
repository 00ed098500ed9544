import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { collectEvents } from '../../../test/support/apps.ts'
import type { AnyCommand } from '../../app/command.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, table } from '../../entries/index.ts'
import { costFindings } from './cost-diagnostics.ts'
import { CostHistory } from './cost-history.ts'
import type { CommandCost, Fallback } from '../../owner/batch/cost-accounting.ts'

const cost = (command: string, ms: number, more: Partial<CommandCost> = {}): CommandCost => ({
  command,
  attempts: 1_000,
  ms,
  outsideMs: 0,
  roundTrips: 0,
  fallbacks: [],
  ...more,
})
const fellBack = (reason: Fallback['reason'], detail: string | null = null, count = 1_000) => ({
  fallbacks: [{ reason, table: 'stock', detail, count }],
})

test('sums the costs of the last minute, and lists the slowest command first', () => {
  let now = 7_000
  const history = new CostHistory('shop', () => now)
  history.add([cost('old', 500)])
  now += 30_000
  for (let count = 0; count < 2; count++) history.add([cost('fast', 1), cost('slow', 400, { roundTrips: 2, ...fellBack('violation') })])
  expect(history.read()).toMatchObject({
    overMs: 30_000,
    commands: [{ command: 'slow', attempts: 2_000, ms: 800, roundTrips: 4, fallbacks: [{ count: 2_000 }] }, { command: 'old' }, { ms: 2 }],
  })
  now += 35_000
  expect(history.read()).toMatchObject({ overMs: 55_000, commands: [{ command: 'slow' }, { command: 'fast' }] })
  now += 3_600_000
  expect(history.read().commands).toEqual([])
})

test('logs a fallback that the schema causes only once per command and reason', () => {
  const notices = collectEvents('headrace:notice')
  const history = new CostHistory('shop')
  for (let count = 0; count < 3; count++) {
    history.add([cost('a', 1, fellBack('side-effects', 'has triggers')), cost('b', 1, fellBack('side-effects', 'has triggers'))])
    history.add([cost('a', 1, fellBack('cascade')), cost('b', 1, fellBack('violation'))])
  }
  expect(notices.map(({ details }) => `${details?.['command']} ${details?.['reason']}`)).toEqual([
    'a side-effects',
    'b side-effects',
    'a cascade',
  ])
  expect(notices[0]?.message).toMatch(/^Command 'a' is not fully batched\..*'stock', because that table has triggers\..*triggersSet/)
})

describe('the doctor', () => {
  const shop = sqlite('shop')
  const common = { input: z.object({}), key: () => 'key' }
  const run = () => accept()
  const commands = [
    command('sql', { ...common, databases: { shop }, run }),
    command('bare', { ...common, run }),
    command('table', { ...common, tables: { stock: table<{ id: number }>(shop, 'stock').key('id') }, run }),
    command('load', { ...common, databases: { shop }, load: () => null, decide: run, save: () => {} }),
  ] as unknown as AnyCommand[]
  const findings = (...costs: CommandCost[]) =>
    costFindings({ overMs: 60_000, commands: costs }, new Map(commands.map((each) => [each.name, each])))

  test('reports nothing for an idle app, and one line for a lightly loaded app', () => {
    expect(findings()).toEqual([])
    const costs = [cost('sql', 2_400, { roundTrips: 3_000 }), cost('table', 21, { roundTrips: 31 }), cost('bare', 2), cost('load', 1)]
    expect(findings(...costs)).toEqual([
      {
        check: 'commands',
        level: 'info',
        found:
          "Share of the owner's time in the last 60 s: 'sql' 4% (2.4 ms and 3 round trips each), 'table' <1% (0.021 ms and 0.031 round trips each), 'bare' <1% (0.002 ms each).",
        details: { overMs: 60_000, commands: costs },
      },
    ])
  })

  test('has no advice for a busy app whose commands are batched', () => {
    expect(findings(cost('table', 30_000, fellBack('dependent-read', null, 50)), cost('load', 25_000), cost('sql', 100))).toHaveLength(1)
  })

  test('warns only if the owner is busy', () => {
    expect(findings(cost('sql', 10_000))[1]).toMatchObject({ check: 'slow-command', level: 'info' })
    expect(findings(cost('load', 25_000), cost('sql', 10_000))[1]).toMatchObject({ level: 'warn', details: { command: 'sql' } })
  })

  test.each<[string, Partial<CommandCost>, RegExp]>([
    ['sql', { roundTrips: 3_000 }, /^Declare `tables`.*round trips \(docs\/start\/commands.md#tables\)/],
    ['sql', {}, /^Declare `tables`.*statements.*`perform`/],
    ['bare', {}, /Call outside services in the `perform`/],
    ['table', { outsideMs: 40_000 }, /^Call outside services in the `perform`/],
    ['table', fellBack('side-effects', 'has triggers'), /triggersSet/],
    ['table', fellBack('side-effects', 'may have triggers, which an account without the TRIGGER privilege cannot see'), /^Grant/],
    ['table', fellBack('own-write'), /^Make all reads before/],
  ])('suggests a remedy for a slow %s command with %j', (name, more, remedy) => {
    expect(findings(cost(name, 54_000, more)).slice(1)).toMatchObject([
      { level: 'warn', found: expect.stringContaining(`'${name}' takes 90%`), remedy: expect.stringMatching(remedy) },
    ])
  })
})
