/** The list of the latest commands. */
import { useEffect, useRef, useState } from 'preact/hooks'
import type { CommandPage, CommandSummary } from '../../../../link/history-contract.ts'
import { pluralize } from '../../../../std/text/format.ts'
import { Icon } from '../../components/icon.tsx'
import { PageHeading, StatusBadge } from '../../components/layout.tsx'
import { Empty, Loaded, Notice } from '../../components/states.tsx'
import { asApiError, get, withParameters } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo, linkToCommand, type Route } from '../../state/route.ts'
import { formatClock, formatDay, formatMs, formatTime } from '../../format.ts'
import { FollowUpsOfKey } from '../scheduled/search.tsx'
import { type Filter, Filters, rejectedFollowUp, useListLink } from './filters.tsx'
import { RejectedFollowUps } from './rejected.tsx'

const pageLength = 50

export function CommandsPage({ names, parameters }: { readonly names: readonly string[]; readonly parameters: Route['parameters'] }) {
  const { id, key, tenant, command, status } = parameters
  const showsRejected = status === rejectedFollowUp
  const filter: Filter = { id, key, tenant, command, status, code: showsRejected ? parameters['code'] : undefined }
  const filterText = withParameters('', filter)
  const [isPaused, setPaused] = useState(false)
  /** The list after "Search older commands", which no longer follows the new commands. */
  const [extended, setExtended] = useState<{ filterText: string; page: CommandPage } | null>(null)
  const older = extended?.filterText === filterText ? extended.page : null
  const isLive = !isPaused && older === null
  const list = useRef<HTMLElement>(null)
  // A row must not move while the operator is about to choose it.
  const isHeld = (): boolean => !isLive || list.current?.querySelector('tbody:focus-within') != null || isPointedAt(list.current)
  const resource = useResource<CommandPage | undefined>(filterText, 2_000, async (previous) => {
    if (showsRejected) return undefined
    if (previous !== undefined && isHeld()) return previous
    const page = await search(filter)
    return previous !== undefined && isHeld() ? previous : page
  })
  const toggle = (): void => {
    setPaused(isLive)
    setExtended(null)
  }
  const [, setListLink] = useListLink()
  useEffect(() => setListLink(linkTo('commands', filter)), [filterText])
  const seen = resource.data?.commands.map((each) => each.command) ?? []
  return (
    <>
      <PageHeading
        title="Commands"
        about="The latest commands, newest first."
        tools={
          <button type="button" class="button" onClick={toggle}>
            <Icon name={isLive ? 'pause' : 'play'} /> {isLive ? 'Pause' : 'Resume'}
          </button>
        }
      />
      <Filters filter={filter} names={[...new Set([...names, ...seen, ...(command ? [command] : [])])].sort()} />
      <section class="card" ref={list} aria-label="Commands">
        {showsRejected ? (
          <RejectedFollowUps filter={filter} isHeld={isHeld} />
        ) : (
          <Loaded resource={{ ...resource, data: older ?? resource.data }}>
            {(page) => (
              <>
                {page.commands.length > 0 ? <CommandTable commands={page.commands} /> : <NoCommands filter={filter} />}
                <Older key={filterText} filter={filter} page={page} onLoad={(longer) => setExtended({ filterText, page: longer })} />
              </>
            )}
          </Loaded>
        )}
      </section>
      {key && <FollowUpsOfKey commandKey={key} />}
    </>
  )
}

/** An operator often has the key of an order and not its id, so an id that finds nothing is tried as a key. */
async function search(filter: Filter): Promise<CommandPage> {
  const page = await get<CommandPage>('commands', { ...filter, limit: pageLength })
  if (page.commands.length > 0 || !filter.id || filter.key) return page
  const { commands } = await get<CommandPage>('commands', { ...filter, id: null, key: filter.id, limit: pageLength })
  return { ...page, commands }
}

/** A touch screen keeps `:hover` after a tap, which would stop the list for good. */
const isPointedAt = (list: HTMLElement | null): boolean =>
  matchMedia('(hover: hover)').matches && list?.querySelector('tbody:hover') != null

function CommandTable({ commands }: { readonly commands: readonly CommandSummary[] }) {
  const hasTenants = commands.some(({ tenant }) => tenant !== 'default')
  return (
    <table class="commands">
      <thead>
        <tr>
          <th>Time</th>
          <th>Command</th>
          <th class="grows">Id</th>
          <th class="grows optional">Key</th>
          {hasTenants && <th class="optional">Tenant</th>}
          <th class="status">Status</th>
          <th class="number optional minor">Latency</th>
        </tr>
      </thead>
      <tbody>
        {commands.map(({ ref, position, at, command, id, key, tenant, status, code, ms }) => (
          <tr key={`${position} ${status}`}>
            <td class="muted">{formatDay(at) === 'Today' ? formatClock(at) : formatTime(at)}</td>
            <td class="mono">{command}</td>
            <td class="grows mono">
              <a class="row-link" href={linkToCommand(ref)} title={id}>
                {id}
              </a>
            </td>
            <td class="grows optional mono muted">{key ?? '–'}</td>
            {hasTenants && <td class="optional short">{tenant}</td>}
            <td class="short">
              <StatusBadge status={status} /> {code !== null && <span class="mono muted optional">{code}</span>}
            </td>
            <td class="number optional minor muted">{formatMs(ms)}</td>
          </tr>
        ))}
      </tbody>
    </table>
  )
}

function NoCommands({ filter }: { readonly filter: Filter }) {
  if (Object.values(filter).every((value) => !value))
    return (
      <Empty icon="list" title="No commands yet">
        <a href={linkTo('api')}>Send the first command</a>
      </Empty>
    )
  return (
    <Empty icon="search" title="No command matches">
      {filter.id &&
        'An id must be complete. If the app has tenants, enter the tenant too. A request that was refused, for example for its input, is not stored. '}
      {filter.key && 'Keys are known only for the latest commands, for waiting commands and for dead letters. '}
      <a href={linkTo('commands')}>Clear the filters</a>
    </Empty>
  )
}

function Older({ filter, page, onLoad }: { readonly filter: Filter; readonly page: CommandPage; onLoad(longer: CommandPage): void }) {
  const [isLoading, setLoading] = useState(false)
  const [problem, setProblem] = useState<string | null>(null)
  if (page.older === null) return null
  const load = async (): Promise<void> => {
    setLoading(true)
    try {
      const next = await get<CommandPage>('commands', { ...filter, before: page.older, limit: pageLength })
      const known = new Set(page.commands.map(({ position }) => position))
      const commands = [...page.commands, ...next.commands.filter(({ position }) => !known.has(position))]
      onLoad({ commands, scanned: page.scanned + next.scanned, older: next.older })
      setProblem(null)
    } catch (error) {
      setProblem(asApiError(error).message)
    }
    setLoading(false)
  }
  return (
    <>
      {problem !== null && <Notice tone="bad">{problem}</Notice>}
      <div class="card-foot">
        <span>Searched {pluralize(page.scanned, 'command')}.</span>
        <button type="button" class="button" aria-disabled={isLoading} onClick={() => void (isLoading || load())}>
          Search older commands
        </button>
      </div>
    </>
  )
}
