import { existsSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { filesOf, packageJson, root, sources } from './tree.ts'

describe('a file', () => {
  test('in src starts with a comment that describes its purpose', () => {
    const silent = sources().filter(({ text }) => !text.replace(/^#!.*\n/, '').startsWith('/**'))
    expect(silent.map(({ name }) => name)).toEqual([])
  })

  test('is named after its subject, not utils, helpers, common or manager', () => {
    const vague = ['src', 'examples', 'bench', 'test', 'scripts']
      .flatMap(filesOf)
      .filter(({ name }) => /(?:^|[/.-])(?:utils?|helpers?|common|misc|managers?)(?=[/.-])/.test(name))
    expect(vague.map(({ name }) => name)).toEqual([])
  })
})

describe('a package entry point', () => {
  const entries = Object.values(packageJson.exports).flatMap((target) => (typeof target === 'string' ? [] : [target.default]))

  test('has a source file', () => {
    const missing = entries.filter((entry) => !existsSync(path.join(root, entry.replace('./dist/bundle/', 'src/').replace(/\.js$/, '.ts'))))
    expect(missing).toEqual([])
  })

  test('exists for every index.ts', () => {
    const indexes = sources()
      .filter(({ name }) => path.basename(name) === 'index.ts')
      .map(({ name }) => `./${name.replace('src/', 'dist/bundle/').replace(/\.ts$/, '.js')}`)
    expect(indexes.filter((each) => !entries.includes(each))).toEqual([])
  })
})
