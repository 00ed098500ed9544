import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { LastBatchFile } from './last-batch-file.ts'

const known = { server: '1798371207000', batch: Number.MAX_SAFE_INTEGER, takenOn: '1798371206000', at: 1_798_371_208_000 }

function folder(): string {
  const path = mkdtempSync(join(tmpdir(), 'headrace-batch-'))
  onTestFinished(() => rmSync(path, { recursive: true }))
  return path
}

it('passes the last batch, and the time at which it was known, to the next process', () => {
  const path = join(folder(), 'batch')
  const first = new LastBatchFile(path)
  expect(first.read()).toBe(null)
  first.write(known)
  expect(new LastBatchFile(path).read()).toEqual(known)
})

const hasFullDevice = existsSync('/dev/full')

it.runIf(hasFullDevice)(
  `does not fail a batch if the disk is full${hasFullDevice ? '' : ' (skipped: this system has no /dev/full)'}`,
  () => {
    expect(() => new LastBatchFile('/dev/full').write(known)).not.toThrow()
  },
)

it('reads null and does not throw if the file cannot be created', () => {
  const file = new LastBatchFile(join(folder(), 'gone', 'batch'))
  file.write(known)
  expect(file.read()).toBe(null)
})
