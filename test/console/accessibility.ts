/** Checks that a page passes the rules of axe, and fits the width of its screen. */
import axe from 'axe-core'
import type { Page } from 'playwright-core'
import { expect } from 'vitest'

export async function expectAccessible(page: Page): Promise<void> {
  await page.evaluate(axe.source)
  const { violations } = (await page.evaluate('axe.run()')) as axe.AxeResults
  expect(violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${page.url()}: ${id} in ${html}`))).toEqual([])
  expect(await page.evaluate('document.documentElement.scrollWidth <= innerWidth'), `${page.url()} fits the screen`).toBe(true)
}
