/**
 * Lets a test file run against Drizzle 1.0, which is installed as `drizzle-orm-1`, as well as against `drizzle-orm`, which is
 * 0.45. A second test file imports the first one with a suffix:
 *
 *   import './drizzle.ci.test.ts?drizzle-1'
 *
 * In a module with the suffix, `drizzle-orm` resolves to `drizzle-orm-1`. The suffix passes on to each imported file that
 * itself imports from a path with "drizzle" in it. Both runs share all other modules. Child processes always load 0.45.
 */
import { readFileSync } from 'node:fs'
import type { Plugin } from 'vitest/config'

const suffix = '?drizzle-1'
const importsDrizzle = /from '[^']*drizzle/

export const drizzle1: Plugin = {
  name: 'drizzle-1',
  enforce: 'pre',
  async resolveId(source, importer) {
    if (!importer?.endsWith(suffix)) return null
    const resolved = await this.resolve(source.replace(/^drizzle-orm(?=\/|$)/, 'drizzle-orm-1'), importer)
    const isAffected = resolved?.id.endsWith('.ts') && importsDrizzle.test(readFileSync(resolved.id, 'utf8'))
    return resolved && isAffected ? resolved.id + suffix : resolved
  },
  // The codecs are loaded with `require`, which Vite does not resolve.
  transform: (code, id) => (id.endsWith(suffix) ? code.replace(/'drizzle-orm(?=\/[\w-]+\/codecs')/g, "'drizzle-orm-1") : null),
}
