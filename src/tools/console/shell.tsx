/** The frame around the pages: the navigation, and the data that every page shares. */
import { useEffect, useRef } from 'preact/hooks'
import type { ConsoleApp } from '../../edge/console/contract.ts'
import type { AttentionGroup } from '../../std/attention-contract.ts'
import { formatCount } from '../../std/text/format.ts'
import { Icon } from './components/icon.tsx'
import { Empty, Loaded } from './components/states.tsx'
import { get, session } from './state/api.ts'
import { type Resource, useResource } from './state/resource.ts'
import { linkTo, type Route, useRoute } from './state/route.ts'
import { ApiPage } from './pages/api/page.tsx'
import { AttentionPage } from './pages/attention/page.tsx'
import { CommandsPage } from './pages/commands/page.tsx'
import { StoryPage } from './pages/commands/story.tsx'
import { OverviewPage } from './pages/overview/page.tsx'
import { ScheduledPage } from './pages/scheduled/page.tsx'
import { toggleTheme } from './theme.ts'

const sections = [
  { page: '', title: 'Overview', icon: 'pulse' },
  { page: 'commands', title: 'Commands', icon: 'list' },
  { page: 'attention', title: 'Needs attention', icon: 'alert' },
  { page: 'scheduled', title: 'Scheduled', icon: 'clock' },
  { page: 'api', title: 'API', icon: 'code' },
] as const

export function Shell() {
  const route = useRoute()
  const app = useResource('app', 15_000, () => get<ConsoleApp>('app'))
  const totals = useResource('totals', 5_000, () => get<{ groups: AttentionGroup[] }>('attention', { limit: 0 }))
  const waiting = totals.data?.groups.reduce((sum, { total }) => sum + total, 0) ?? 0
  const title = sections.find(({ page }) => page === route.page)?.title ?? 'Not found'
  const main = useRef<HTMLElement>(null)
  const place = `${route.page} ${route.parameters['ref']}`
  const firstPlace = useRef<string | null>(place)

  useEffect(() => {
    document.title = [title, app.data?.name, 'Headrace'].filter(Boolean).join(' · ')
  }, [title, app.data?.name])
  useEffect(() => {
    // After a navigation, the keyboard and screen readers continue at the top of the new page.
    if (firstPlace.current !== place) main.current?.focus({ preventScroll: true })
    firstPlace.current = null
    scrollTo(0, 0)
  }, [place])

  return (
    <div class="shell">
      <header class="sidebar">
        <button type="button" class="button skip" onClick={() => main.current?.focus()}>
          Skip to the content
        </button>
        <div class="brand">
          <img src="icon.svg" alt="" width="32" height="32" />
          <div>
            <strong>{app.data?.name ?? 'Headrace'}</strong>
            <small>Headrace {app.data?.version}</small>
          </div>
        </div>
        <nav aria-label="Pages">
          {sections.map(({ page, title, icon }) => (
            <a key={page} href={linkTo(page)} aria-current={page === route.page ? 'page' : undefined}>
              <Icon name={icon} />
              <span>{title}</span>
              {page === 'attention' && waiting > 0 && <b class="count">{waiting > 999 ? '999+' : formatCount(waiting)}</b>}
            </a>
          ))}
        </nav>
        <div class="tools">
          <button type="button" class="button quiet" onClick={toggleTheme} title="Switch between light and dark">
            <Icon name="theme" />
            <span>Theme</span>
          </button>
          <button type="button" class="button quiet" onClick={() => session.set(null)}>
            <Icon name="exit" />
            <span>Sign out</span>
          </button>
        </div>
      </header>
      <main ref={main} tabIndex={-1}>
        {route.page === 'api' ? (
          <Loaded resource={app}>{(data) => <ApiPage app={data} parameters={route.parameters} />}</Loaded>
        ) : (
          <Page route={route} commands={app.data?.commands ?? []} totals={totals} />
        )}
      </main>
    </div>
  )
}

interface PageProps {
  readonly route: Route
  readonly commands: readonly string[]
  readonly totals: Resource<{ groups: AttentionGroup[] }>
}

/** These pages need no description of the app, so they also work while the app is down. */
function Page({ route, commands, totals }: PageProps) {
  const { page, parameters } = route
  if (page === '') return <OverviewPage />
  if (page === 'commands' && parameters['ref'] !== undefined) return <StoryPage commandRef={parameters['ref']} onRepair={totals.reload} />
  if (page === 'commands') return <CommandsPage names={commands} parameters={parameters} />
  if (page === 'attention') return <AttentionPage totals={totals} />
  if (page === 'scheduled') return <ScheduledPage parameters={parameters} />
  return (
    <Empty icon="search" title="There is no such page">
      <a href={linkTo('')}>Go to the overview</a>
    </Empty>
  )
}
