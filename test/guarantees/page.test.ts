import { existsSync, readFileSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { guaranteeCases } from './cases.ts'

const rows = readFileSync(path.join(root, 'docs/concepts/guarantees.md'), 'utf8')
  .split('\n')
  .filter((line) => line.startsWith('| ') && !line.startsWith('| failure |'))
  .map((line) => {
    const cells = line.slice(2).split(' | ')
    return { failure: cells[0] ?? '', tests: [...(cells.at(-1) ?? '').matchAll(/`([^`]+)`/g)].map(([, name = '']) => name) }
  })

describe('each row of docs/concepts/guarantees.md', () => {
  test('has a test case that runs on every commit', () => {
    const covered = Object.entries(guaranteeCases).flatMap(([failure, cases]) => (cases.length > 0 ? [failure] : []))
    expect(covered).toEqual(rows.map(({ failure }) => failure))
  })

  test('names the files of the test cases that run on every commit', () => {
    const unnamed = rows.flatMap(({ failure, tests }) => (guaranteeCases[failure] ?? []).filter(({ file }) => !tests.includes(file)))
    expect(unnamed).toEqual([])
  })

  test('names only tests that exist', () => {
    expect(rows.flatMap(({ tests }) => tests).filter((name) => !existsSync(path.join(root, name)))).toEqual([])
  })
})
