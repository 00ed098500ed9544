/** Checks the help text of each subcommand, and the exit code for invalid arguments. */
import { describe, expect, it } from 'vitest'
import { refusingAddress } from '../support/refusing-address.ts'
import { headrace } from './headrace.ts'

const commands = [
  [],
  ['new'],
  ['start', '--all'],
  ['run'],
  ['demo', 'flash-sale'],
  ['load'],
  ['balance'],
  ['plan'],
  ['dlq', 'ls'],
  ['dlq', 'show'],
  ['dlq', 'redrive'],
  ['dlq', 'drop'],
  ['outcomes', 'get'],
  ['doctor'],
  ['scheduled'],
  ['scheduled', 'ls'],
  ['scheduled', 'cancel'],
  ['backup'],
  ['restore'],
  ['migrate'],
  ['tx', 'ls'],
  ['tx', 'show'],
  ['tx', 'resolve'],
  ['tx', 'stats'],
  ['lock', 'ls'],
  ['lock', 'show'],
  ['lock', 'break'],
  ['queue', 'ls'],
  ['queue', 'peek'],
  ['queue', 'pause'],
  ['queue', 'resume'],
  ['queue', 'purge'],
  ['queue', 'redrive'],
  ['queue', 'publish'],
]

describe('the command line', () => {
  it.each(commands)('prints help for %s %s that lists the exit codes and fits in 80 columns', async (...words) => {
    const { code, stdout } = await headrace([...words.filter((word) => word !== undefined), '--help'])
    expect(code).toBe(0)
    expect(stdout).toContain('Usage: headrace')
    expect(stdout).toContain('Exit codes:')
    expect(stdout).toContain('--json')
    expect(stdout.split('\n').filter((line) => line.length > 80)).toEqual([])
  })

  it.each([
    [[]],
    [['dlq']],
    [['start']],
    [['start', 'app.ts', '--all']],
    [['start', 'nowhere.ts', '--watch']],
    [['run', 'nowhere.ts']],
    [['new', 'shop', '--database', 'oracle']],
    [['outcomes', 'get', 'x']],
    [['start', 'a.ts', '--port', 'x']],
    [['load', 'x', '--repeat', '2', '--input', '{}']],
    [['load', 'x']],
    [['balance']],
    [['balance', '--node', refusingAddress, '--algorithm', 'fastest']],
    [['balance', '--node', refusingAddress, '--with', 'nginx', '--socket', 'admin.sock']],
    [['dlq', 'show', 'abc']],
  ])('exits with code 2 for %j', async (args) => {
    expect((await headrace(args, { environment: { HEADRACE_URL: `http://${refusingAddress}` } })).code).toBe(2)
  })
})
