import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, describe, expect, it } from 'vitest'
import { headrace, onlyDocument, temporaryFolder } from './headrace.ts'

const folder = temporaryFolder()
afterAll(() => folder.drop())

describe('the command line', () => {
  it('prints its subcommands, examples and exit codes to standard output', async () => {
    const { code, stdout, stderr } = await headrace(['--help'])
    expect(code).toBe(0)
    expect(stderr).toBe('')
    for (const words of [
      'start',
      'demo',
      'load',
      'plan',
      'dlq',
      'outcomes',
      'doctor',
      'migrate',
      'tx',
      'lock',
      'queue',
      'Examples:',
      'Exit codes:',
    ])
      expect(stdout).toContain(words)
  })

  it('shows the usual flags of start on one screen, and says how to see the rest', async () => {
    const [short, full] = await Promise.all([headrace(['start', '--help']), headrace(['start', '--all', '--help'])])
    const lines = short.stdout.trimEnd().split('\n')
    expect(lines.length).toBeLessThanOrEqual(24)
    expect(lines.filter((line) => line.length > 80)).toEqual([])
    expect(short.stdout).toContain('/console/')
    expect(lines.at(-1)).toContain('headrace start --help --all')
    const flagsOf = (help: string): string[] => help.match(/^ {2}--[\w-]+(?: <\w+>)?/gm) ?? []
    expect(flagsOf(short.stdout)).toContain('  --port <n>')
    expect(flagsOf(full.stdout)).toEqual(expect.arrayContaining(flagsOf(short.stdout)))
  })

  it('has a flag for every limit of the app and the server', async () => {
    const { stdout } = await headrace(['start', '--help', '--all'])
    for (const flag of ['--batch-commands-max', '--edges', '--stop-timeout-ms', '--body-bytes-max', '--connections-max'])
      expect(stdout).toContain(flag)
  })

  it.each([
    [['strat'], 'start'],
    [['start', 'app.ts', '--prot', '1'], '--port'],
    [['dlq', 'lst'], 'ls'],
    [['tx', 'sow'], 'show'],
    [['lock', 'brake'], 'break'],
    [['queue', 'redrvie'], 'redrive'],
    [['load', 'x', '--conections', '1'], '--connections'],
    [['start', 'app.ts', '--batch-command-max', '1'], '--batch-commands-max'],
  ])('suggests the closest known name for %j, and exits with code 2', async (args, proposal) => {
    const { code, stdout, stderr } = await headrace(args)
    expect(code).toBe(2)
    expect(stdout).toBe('')
    expect(stderr).toContain(`Did you mean ${proposal}?`)
    expect(stderr).toContain('--help')
  })

  it('prints errors as JSON with --json', async () => {
    const ended = await headrace(['start', 'nowhere.ts', '--json'])
    expect(ended.code).toBe(2)
    expect(onlyDocument(ended)).toMatchObject({ error: { code: 'file-missing', message: expect.stringContaining('nowhere.ts') as string } })
    const unknown = await headrace(['load', '--json', '--nope'])
    expect(onlyDocument(unknown)).toMatchObject({ error: { code: 'usage' } })
  })

  it('adds a timestamp to a usage error if the JSON output of the subcommand is a log', async () => {
    expect(onlyDocument(await headrace(['--json', 'start', 'app.ts', '--port', 'x']))).toMatchObject({ time: expect.any(Number) as number })
  })

  it('prints no colours if the output is not a terminal', async () => {
    const { stdout, stderr } = await headrace(['doctor', '--data', folder.path])
    expect(stdout + stderr).not.toContain('\u001b[')
  })

  it('prints its version', async () => {
    expect((await headrace(['--version'])).stdout).toMatch(/^\d+\.\d+\.\d+/)
  })
})

describe('headrace doctor', () => {
  it('exits with code 0 if all checks pass, and otherwise names the problem and exits with code 1', async () => {
    const good = await headrace(['doctor', '--data', folder.path, '--json'])
    expect(good.code).toBe(0)
    expect(onlyDocument<{ ok: boolean; findings: { check: string }[] }>(good).findings.map(({ check }) => check)).toEqual(
      expect.arrayContaining([
        'node',
        'sqlite',
        'fsync',
        'open-files',
        'listen-backlog',
        'clock',
        'space',
        'file-system',
        'owner',
        'databases',
      ]),
    )

    writeFileSync(join(folder.path, 'shop.sqlite'), 'x'.repeat(8192))
    const bad = await headrace(['doctor', '--data', folder.path, '--json'])
    expect(bad.code).toBe(1)
    const { ok, findings } = onlyDocument<{ ok: boolean; findings: { check: string; level: string }[] }>(bad)
    expect(ok).toBe(false)
    expect(findings.find(({ check }) => check === 'database shop.sqlite')).toMatchObject({ level: 'error' })
  })
})
