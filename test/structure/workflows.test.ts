import { describe, expect, test } from 'vitest'
import { parse } from 'yaml'
import { filesOf } from './tree.ts'

interface Step {
  readonly uses?: string
  readonly run?: string
  readonly with?: Readonly<Record<string, unknown>>
}

interface Job {
  readonly needs?: string | readonly string[]
  readonly permissions?: unknown
  readonly steps?: readonly Step[]
  readonly uses?: string
}

const workflows = filesOf('.github/workflows').map(({ name, text }) => ({
  name,
  text,
  ...(parse(text) as { readonly permissions?: unknown; readonly jobs: Readonly<Record<string, Job>> }),
}))
const jobs = workflows.flatMap((workflow) => Object.entries(workflow.jobs).map(([name, job]) => ({ name, ...job })))

describe.each(workflows)('$name', ({ text, permissions, jobs: own }) => {
  test('pins each action to a commit hash, with the version in a comment', () => {
    const actions = [...text.matchAll(/\buses: *(?!\.\/)(\S.*)/g)].map(([, action]) => action ?? '')
    expect(actions).not.toEqual([])
    expect(actions.filter((action) => !/^[\w/-]+@[0-9a-f]{40} # v\d+\.\d+\.\d+$/.test(action))).toEqual([])
  })

  test('grants its jobs only read permission, and persists no credentials in a checkout', () => {
    expect(permissions).toEqual({ contents: 'read' })
    expect(text).not.toMatch(/\bsecrets\b/)
    const checkouts = Object.values(own).flatMap(({ steps = [] }) => steps.filter(({ uses }) => uses?.startsWith('actions/checkout@')))
    expect(checkouts.map((step) => step.with?.['persist-credentials'])).toEqual(checkouts.map(() => false))
  })
})

test('test:all runs each night, and before publishing', () => {
  const { text } = workflows.find(({ name }) => name === 'test-all') ?? expect.unreachable()
  expect(Object.keys(parse(text).on)).toEqual(expect.arrayContaining(['schedule', 'workflow_call']))
  expect(jobs.find(({ name }) => name === 'test-all')?.uses).toBe('./.github/workflows/test-all.yml')
  expect(text).toContain('run: .ci/run --all\n')
})

describe('the publish job', () => {
  const { steps = [], needs } = jobs.find(({ name }) => name === 'publish') ?? {}

  test('is the only job with an extra permission, and runs after the tests', () => {
    const entitled = jobs.flatMap(({ name, permissions }) => (permissions === undefined ? [] : [[name, permissions]]))
    expect(entitled).toEqual([['publish', { 'id-token': 'write' }]])
    expect(needs).toEqual(['test', 'test-all', 'pack'])
  })

  test('does not check out the code, install packages or run scripts', () => {
    expect(steps.map(({ uses, run }) => uses?.split('@')[0] ?? run)).toEqual([
      'actions/setup-node',
      'actions/download-artifact',
      expect.stringMatching(/^npm publish "\.\/packed\/\S+\.tgz" --provenance --ignore-scripts --registry https:\/\/registry\.npmjs\.org$/),
    ])
    expect(steps[0]?.with).toMatchObject({ 'package-manager-cache': false })
    expect(steps[1]?.with).toMatchObject({ path: 'packed' })
  })
})
