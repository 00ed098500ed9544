/**
 * Injects breaking changes into the recorded public interface of a release, and checks that each change is reported.
 * Also checks that an exception allows only the changes that it lists.
 */
import { describe, expect, test } from 'vitest'
import { complaints, exceptionsIn } from './exceptions.ts'
import { factBreaks, type Facts, factsIn, factsText } from './facts.ts'
import { recorded } from './recorded.ts'

const { facts: withoutServers, servers } = recorded('0.2.0')
const facts = { ...withoutServers, ...servers.facts }

function planted(subject: string, change: Facts[string] | null): string[] {
  const { [subject]: was, ...others } = facts
  expect(was, subject).toBeDefined()
  return factBreaks(facts, change === null ? others : { ...others, [subject]: { ...was, ...change } })
}

describe('a breaking change is reported', () => {
  test.each([
    'flag --edges of headrace start',
    'route POST /admin/nodes/{}/drain of headrace start',
    'route GET /prefix/readyz of the plugin',
    'header Prefer of POST /commands/write',
    'option linkPort of the app',
    'option drainDelayMs of the server',
    'variable HEADRACE_HOST',
    'error id-reused',
    'metric headrace_ready',
    'table headrace_redo in SQLite',
    'table headrace_epoch in MySQL',
  ])('when %s is missing', (subject) => {
    expect(planted(subject, null)).toEqual([`${subject}: is missing`])
  })

  test.each([
    ['command headrace load', { argumentsMin: 1 }, 'argumentsMin was 0, is 1'],
    ['command headrace dlq drop', { argumentsMax: 1 }, 'argumentsMax was none, is 1'],
    ['command headrace queue cancel', { needs: ['--id', '--group'] }, 'needs --group now'],
    ['flag --rate of headrace load', { short: undefined }, 'short was "-r", is none'],
    ['flag --url of headrace load', { variable: 'HEADRACE_NODE' }, 'variable was "HEADRACE_URL", is "HEADRACE_NODE"'],
    ['flag --bulk of headrace load', { value: 'needed' }, 'value was "optional", is "needed"'],
    ['flag --connections of headrace load', { default: undefined }, 'default was "64", is none'],
    ['flag --query of headrace load', { choices: ['a'] }, 'choices was none, is ["a"]'],
    ['flag --log-level of headrace start', { choices: ['fatal', 'error', 'warn', 'info', 'trace', 'silent'] }, 'choices lack debug'],
    ['option inFlightMax of the app', { min: 2 }, 'min was 1, is 2'],
    ['option inFlightMax of the app', { max: 100_000 }, 'max was 10000000, is 100000'],
    ['option inFlightMax of the app', { default: 10 }, 'default was 20000, is 10'],
    ['error id-reused', { status: 409 }, 'status was 422, is 409'],
    ['metric headrace_outcomes_total', { labels: ['command'] }, 'labels lack status'],
    ['answer GET /admin/dead-letters', { fields: ['deadLetters'] }, 'fields lack more'],
    ['table headrace_event in PostgreSQL', { columns: ['n'] }, 'columns lack event'],
  ])('when %s changes to %j', (subject, change, loss) => {
    expect(planted(subject, change)).toEqual([`${subject}: ${loss}`])
  })

  test('only once for a removed command, and not for each of its flags', () => {
    const today = Object.fromEntries(Object.entries(facts).filter(([subject]) => !subject.endsWith(' headrace backup')))
    expect(factBreaks(facts, today)).toEqual(['command headrace backup: is missing'])
  })
})

test.each([
  ['command headrace start', { argumentsMin: 0, argumentsMax: 2 }],
  ['command headrace queue cancel', { needs: [] }],
  ['flag --edges of headrace start', { short: '-e', variable: 'HEADRACE_EDGES', min: 0, max: undefined }],
  ['flag --log-level of headrace start', { choices: undefined }],
  ['metric headrace_outcomes_total', { labels: ['tenant', 'status', 'command'] }],
])('%s may change to %j without breaking compatibility', (subject, change) => {
  expect(planted(subject, change)).toEqual([])
})

test('facts are unchanged after they are printed and parsed again', () => {
  expect(factsIn(factsText(facts))).toEqual(facts)
})

describe('an exception for a breaking change', () => {
  const exceptions = exceptionsIn('# Unsafe.\nflag {--a, --b} of x: is missing\n\n# Wrong.\ntype Old.*\n')
  const breaks = ['flag --a of x: is missing', 'flag --b of x: is missing', 'type Old.size: is missing']

  test('allows the changes that it lists, and any other breaking change is reported with its release', () => {
    expect(complaints('abc', [...breaks, 'type Older.size: is missing'], exceptions)).toEqual(['abc offered type Older.size: is missing'])
  })

  test('fails the check when it is no longer needed', () => {
    expect(complaints('abc', breaks.slice(1), exceptions)).toEqual(['abc no longer needs the exception flag --a of x: is missing'])
  })

  test('needs a reason', () => {
    expect(() => exceptionsIn('# Unsafe.\nflag --a\n\nflag --b\n')).toThrow("'flag --b' has no reason")
  })
})
