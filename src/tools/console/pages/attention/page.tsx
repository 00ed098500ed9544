/** Everything that waits for an operator, grouped by its kind. */
import { useEffect } from 'preact/hooks'
import type { AttentionGroup } from '../../../../std/attention-contract.ts'
import { useConfirmation } from '../../components/confirm.tsx'
import { Icon } from '../../components/icon.tsx'
import { PageHeading } from '../../components/layout.tsx'
import { Empty, Loaded } from '../../components/states.tsx'
import { get } from '../../state/api.ts'
import { type Resource, useResource } from '../../state/resource.ts'
import { linkTo } from '../../state/route.ts'
import { Group } from './group.tsx'
import { kinds } from './kinds.ts'

const itemsMax = 1_000

const isClear = ({ total, errors }: AttentionGroup): boolean => total === 0 && errors.length === 0
const countsOf = (groups: readonly AttentionGroup[]): string => groups.map(({ total, errors }) => `${total} ${errors.length}`).join()

/** `totals` has the latest groups without their items. */
export function AttentionPage({ totals }: { readonly totals: Resource<{ groups: AttentionGroup[] }> }) {
  const resource = useResource('attention', 60_000, () => get<{ groups: AttentionGroup[] }>('attention', { limit: itemsMax }))
  // Listing costs much more than counting, and briefly holds the dead messages of RabbitMQ. So the list follows the counts.
  useEffect(() => {
    if (totals.data !== undefined && resource.data !== undefined && countsOf(totals.data.groups) !== countsOf(resource.data.groups))
      resource.reload()
  }, [totals.data])
  const [ask, confirmation] = useConfirmation(() => {
    resource.reload()
    totals.reload()
  })
  return (
    <>
      <PageHeading title="Needs attention" about="What Headrace cannot finish without you." />
      <Loaded resource={{ ...resource, error: resource.error ?? totals.error }}>
        {({ groups }) => (
          <>
            {groups.every(isClear) && (
              <div class="card">
                <Empty icon="check" title="Nothing has failed permanently">
                  Locked rows, and work that is still being retried, appear on <a href={linkTo('')}>the overview</a>.
                </Empty>
              </div>
            )}
            {groups.map((group) => !isClear(group) && <Group key={group.kind} group={group} ask={ask} />)}
            <ul class="clear">
              {groups.filter(isClear).map(({ kind }) => (
                <li key={kind}>
                  <Icon name="check" /> No {kinds[kind].title.toLowerCase()}
                </li>
              ))}
            </ul>
          </>
        )}
      </Loaded>
      {confirmation}
    </>
  )
}
