/**
 * Verifies that the checks of the cluster tests detect the bugs that they are meant to detect. Each bug is deliberately
 * injected into a copy of the build.
 */
import { describe, expect, it, onTestFinished } from 'vitest'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { sampled } from '../support/sample.ts'
import { type FaultName, planted } from '../crash/planted.ts'
import { bundledMain } from '../support/planted-build.ts'
import { Group } from './group.ts'

const missing = serverMissing('postgres')

interface Fault {
  readonly fault: FaultName
  readonly finding: RegExp
}

const faults: readonly Fault[] = [
  {
    fault: 'a node serves cached results without checking for invalidations',
    finding: /^key-\d: \d+ after \d+$/,
  },
  {
    fault: 'a batch does not report its invalidated keys to other nodes',
    finding: /^key-\d: \d+ after \d+$/,
  },
]

describe.skipIf(missing !== null)(`the cluster checks detect an injected bug in which${skipSuffix(missing)}`, { timeout: 120_000 }, () => {
  it.each(sampled(faults, 1))('$fault', async ({ fault, finding }) => {
    const nodes = await Group.start({ main: bundledMain(planted(fault, onTestFinished)) })
    onTestFinished(() => nodes.stop())
    const found = await nodes.faults(await nodes.write(async () => {}))
    expect(found).toContainEqual(expect.stringMatching(finding))
  })
})
