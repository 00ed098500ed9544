import { existsSync, rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, onTestFinished, test, vi } from 'vitest'
import { temporaryFolder } from '../../test/support/apps.ts'
import { makePaths } from './paths.ts'

function folderWith(runtimeDirectory: string): string {
  vi.stubEnv('RUNTIME_DIRECTORY', runtimeDirectory)
  onTestFinished(() => void vi.unstubAllEnvs())
  const { folder } = makePaths()
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  return folder
}

test("a node's folder is in the first runtime directory of its service", () => {
  const first = temporaryFolder()
  expect(dirname(folderWith(`${first}:${temporaryFolder()}`))).toBe(first)
})

test('a node gets a folder elsewhere if the runtime directory is missing or not set', () => {
  for (const setting of [join(temporaryFolder(), 'missing'), '']) expect(existsSync(folderWith(setting))).toBe(true)
})
