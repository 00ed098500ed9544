import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { type DataTemplate, fillDataFolder } from './data-template.ts'

let root: string
let initialised: number

beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), 'headrace-templates-'))
  initialised = 0
  writeFileSync(join(root, 'server'), 'version 1')
})
afterEach(() => rmSync(root, { recursive: true }))

/** Fills a new data folder, and returns the path of its only file. */
async function filled(changes: Partial<DataTemplate> = {}): Promise<string> {
  const data = mkdtempSync(join(root, 'data-'))
  const file = join(data, 'table')
  const initialise = async (): Promise<void> => writeFileSync(file, `run ${++initialised}`)
  await fillDataFolder(data, { folder: join(root, 'templates'), program: join(root, 'server'), inputs: [], initialise, ...changes })
  return file
}

it('gives later servers a copy of the data as it was initialised', async () => {
  writeFileSync(await filled(), 'changed by the first server')
  writeFileSync(await filled(), 'changed by the second server')
  expect(readFileSync(await filled(), 'utf8')).toBe('run 1')
})

it('initialises the data again for other inputs and for another build of the server', async () => {
  await filled()
  expect(readFileSync(await filled({ inputs: ['--other'] }), 'utf8')).toBe('run 2')
  writeFileSync(join(root, 'server'), 'version 1.1')
  expect(readFileSync(await filled(), 'utf8')).toBe('run 3')
})

it('keeps one template when several servers save it at the same time', async () => {
  await Promise.all([filled(), filled(), filled()])
  expect(readdirSync(join(root, 'templates'))).toHaveLength(1)
})

it('saves no template without a folder for templates', async () => {
  await filled({ folder: undefined })
  expect(readFileSync(await filled({ folder: undefined }), 'utf8')).toBe('run 2')
})

it('initialises the data if the folder for templates cannot be created', async () => {
  expect(readFileSync(await filled({ folder: join(root, 'server', 'templates') }), 'utf8')).toBe('run 1')
})
