/** The items of one kind. The operator can narrow them to one cause, and select many at once. */
import { useMemo, useState } from 'preact/hooks'
import type { AttentionGroup, AttentionItem, AttentionKind } from '../../../../std/attention-contract.ts'
import { errorPattern } from '../../../../std/errors/error-pattern.ts'
import { formatCount } from '../../../../std/text/format.ts'
import { Code } from '../../components/code.tsx'
import type { Confirmation } from '../../components/confirm.tsx'
import { Badge, Card, Facts, RelativeTime } from '../../components/layout.tsx'
import { Notice } from '../../components/states.tsx'
import { useRemembered } from '../../state/remembered.ts'
import { linkToCommand } from '../../state/route.ts'
import { ActionButtons } from './actions.tsx'
import { kinds } from './kinds.ts'

type Ask = (confirmation: Confirmation) => void

/** The number of items that are shown at first, and that "Show more" adds. */
const [firstRows, moreRows] = [10, 100]
const causesMax = 8

const causeOf = ({ name, id, message }: AttentionItem): string => `${name} ${errorPattern({ message, id, key: '' })}`

export function Group({ group, ask }: { readonly group: AttentionGroup; readonly ask: Ask }) {
  const { kind, total, isComplete, errors } = group
  const causes = useMemo(() => Map.groupBy(group.items, causeOf), [group.items])
  const [cause, setCause] = useRemembered(`cause ${kind}`, () => '')
  const [rows, setRows] = useRemembered(`rows ${kind}`, () => firstRows)
  const [refs, setRefs] = useState<ReadonlySet<string>>(new Set())
  const items = causes.get(cause) ?? group.items
  const selectable = items.filter(({ actions }) => actions.length > 0)
  const selected = selectable.filter(({ ref }) => refs.has(ref))
  const select = (chosen: readonly AttentionItem[]): void => setRefs(new Set(chosen.map(({ ref }) => ref)))
  const totalText = `${formatCount(total)}${isComplete ? '' : '+'}`
  const isCut = group.items.length < total
  return (
    <Card
      title={
        <>
          {kinds[kind].title} <b class="count">{totalText}</b>
        </>
      }
      about={kinds[kind].about}
    >
      {errors.map((error) => (
        <Notice key={error} tone="bad">
          {error}
        </Notice>
      ))}
      {causes.size > 1 && (group.items.length > firstRows || causes.has(cause)) && (
        <fieldset class="causes" aria-label="Show only one cause">
          {[...causes]
            .sort(([, a], [, b]) => b.length - a.length)
            .slice(0, causesMax)
            .map(([each, alike]) => (
              <button key={each} type="button" aria-pressed={each === cause} onClick={() => setCause(each === cause ? '' : each)}>
                <b>{formatCount(alike.length)} ×</b> <span class="mono">{alike[0]?.name}</span> {alike[0]?.message}
              </button>
            ))}
        </fieldset>
      )}
      {selectable.length > 1 && (
        <div class="selection">
          <label>
            <input
              type="checkbox"
              checked={selected.length === selectable.length}
              indeterminate={selected.length > 0 && selected.length < selectable.length}
              onChange={(event) => select(event.currentTarget.checked ? selectable : [])}
            />
            Select {selectable.length < total ? 'these' : 'all'} {formatCount(selectable.length)}
          </label>
          <ActionButtons kind={kind} items={selected} isSelection ask={ask} />
        </div>
      )}
      <ul class="items">
        {items.slice(0, rows).map((item) => (
          <li key={item.ref}>
            {selectable.length > 1 && (
              <input
                type="checkbox"
                aria-label={`Select ${item.name} ${item.id}`}
                disabled={item.actions.length === 0}
                checked={refs.has(item.ref)}
                onChange={(event) => select(event.currentTarget.checked ? [...selected, item] : selected.filter((each) => each !== item))}
              />
            )}
            <Item kind={kind} item={item} ask={ask} />
          </li>
        ))}
      </ul>
      {(items.length > rows || isCut) && (
        <div class="card-foot">
          <span>
            {formatCount(Math.min(rows, items.length))} of {formatCount(items.length)} are shown, oldest first.
            {isCut && ` The rest of the ${totalText} follow when these are repaired.`}
          </span>
          {items.length > rows && (
            <button type="button" class="button" onClick={() => setRows(rows + moreRows)}>
              Show more
            </button>
          )}
        </div>
      )}
    </Card>
  )
}

function Item({ kind, item, ask }: { readonly kind: AttentionKind; readonly item: AttentionItem; readonly ask: Ask }) {
  const { name, id, code, message, stack, at, facts, payload, commandRef } = item
  const [isOpen, setOpen] = useState(false)
  return (
    <div class="item">
      <div class="item-title">
        <strong class="mono">{name}</strong>
        <span class="mono">{commandRef === null ? id : <a href={linkToCommand(commandRef)}>{id}</a>}</span>
        {code !== null && <Badge tone="bad">{code}</Badge>}
        {at !== null && <RelativeTime at={at} />}
      </div>
      <p>{message}</p>
      {(facts.length > 0 || payload !== null) && (
        <details onToggle={(event) => setOpen(event.currentTarget.open)}>
          <summary>Details {!isOpen && payload !== null && <span class="mono">{payload.slice(0, 200)}</span>}</summary>
          {isOpen && <Facts facts={facts} />}
          {isOpen && stack !== undefined && <Code label="the stack" text={stack} />}
          {isOpen && payload !== null && <Code label="the data" text={payload} isJson />}
        </details>
      )}
      <ActionButtons kind={kind} items={[item]} ask={ask} />
    </div>
  )
}
