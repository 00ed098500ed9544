/**
 * The follow-ups that match a search. A *pass* reads all stored follow-ups once, in as many requests as it needs, and ends
 * early when the list is full. Passes are repeated to keep the list fresh.
 */
import type { ComponentChildren } from 'preact'
import { useRef } from 'preact/hooks'
import type { FollowUpList, FollowUpView } from '../../../../link/follow-up-contract.ts'
import { formatCount } from '../../../../std/text/format.ts'
import { useConfirmation } from '../../components/confirm.tsx'
import { Card } from '../../components/layout.tsx'
import { Empty, Loaded } from '../../components/states.tsx'
import { get, withParameters } from '../../state/api.ts'
import { type Resource, useResource } from '../../state/resource.ts'
import { linkTo } from '../../state/route.ts'
import { FollowUpTable, listedMax } from './table.tsx'

export type Filter = Readonly<Partial<Record<'key' | 'name' | 'command', string | undefined>>>

interface Pass extends Required<Pick<FollowUpList, 'followUps' | 'next' | 'total'>> {
  readonly startedAt: number
  readonly isRunning: boolean
}

/** An open page must not keep the owner busy, so a long pass is followed by a longer pause. */
const pauseAfter = ({ isRunning, startedAt }: Pass): number => (isRunning ? 0 : Math.max(5_000, 10 * (performance.now() - startedAt)))

/** Continues a running pass, or starts a new one. The matches of the previous pass stay until this pass has reached them. */
async function advance(filter: Filter, previous: Pass | undefined, continues: boolean): Promise<Pass> {
  const [after, startedAt] = continues && previous?.isRunning ? [previous.next ?? 0, previous.startedAt] : [0, performance.now()]
  const known = previous?.followUps ?? []
  const before = known.filter(({ number }) => number <= after)
  const page = await get<Required<FollowUpList>>('follow-ups', { ...filter, after, limit: listedMax - before.length, partial: 'true' })
  const found = [...before, ...page.followUps.map((followUp) => ({ ...followUp, input: JSON.stringify(followUp.input) }))]
  const { next, total } = page
  const isRunning = next !== null && found.length < listedMax
  const followUps: FollowUpView[] = isRunning ? [...found, ...known.filter(({ number }) => number > next)] : found
  return { followUps, next, total, startedAt, isRunning }
}

function useSearch(filter: Filter): Resource<Pass> {
  const isOutdated = useRef(false)
  const resource = useResource<Pass>(withParameters('', filter), pauseAfter, (previous) => {
    const continues = !isOutdated.current
    isOutdated.current = false
    return advance(filter, previous, continues)
  })
  const reload = (): void => {
    isOutdated.current = true
    resource.reload()
  }
  return { ...resource, reload }
}

export const SearchResults = ({ filter }: { readonly filter: Filter }) => (
  <Matches
    title="Follow-ups"
    filter={filter}
    empty={
      <Empty icon="search" title="No follow-up matches">
        A key, a name or a command must be complete. <a href={linkTo('scheduled')}>Clear the search</a>
      </Empty>
    }
  />
)

/** Shows nothing unless the key has follow-ups, or the search is slow or has failed. */
export const FollowUpsOfKey = ({ commandKey }: { readonly commandKey: string }) => (
  <Matches title="Waiting follow-ups" filter={{ key: commandKey }} empty={null} />
)

function Matches({ title, filter, empty }: { readonly title: string; readonly filter: Filter; readonly empty: ComponentChildren }) {
  const resource = useSearch(filter)
  const [ask, confirmation] = useConfirmation(resource.reload)
  const { data, error } = resource
  const hasNews = error !== null || (data !== undefined && (data.isRunning || data.followUps.length > 0))
  return (
    <>
      {(empty !== null || hasNews) && (
        <Card title={title} about="The follow-ups that match, in the order in which they were sent.">
          <Loaded resource={resource}>
            {({ followUps, next, total, isRunning }) => (
              <>
                {followUps.length > 0 ? <FollowUpTable followUps={followUps} ask={ask} /> : !isRunning && empty}
                {next !== null && (
                  <div class="card-foot" role="status">
                    {isRunning ? `Searching ${formatCount(total)} follow-ups…` : `Only the first ${listedMax} matches are shown.`}
                  </div>
                )}
              </>
            )}
          </Loaded>
        </Card>
      )}
      {confirmation}
    </>
  )
}
