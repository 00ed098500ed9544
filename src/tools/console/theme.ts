/** The colour scheme. It follows the system until the operator chooses one. */
import { Stored } from './state/stored.ts'

const theme = new Stored('theme')
const systemIsDark = matchMedia('(prefers-color-scheme: dark)')

const isDark = (): boolean => (theme.value === null ? systemIsDark.matches : theme.value === 'dark')

export function applyTheme(): void {
  const apply = (): void => document.documentElement.setAttribute('data-theme', isDark() ? 'dark' : 'light')
  theme.subscribe(apply)
  systemIsDark.addEventListener('change', apply)
  apply()
}

export function toggleTheme(): void {
  const wantsDark = !isDark()
  theme.set(wantsDark === systemIsDark.matches ? null : wantsDark ? 'dark' : 'light')
}
