/** The filters of the list of commands. They are kept in the address, so that a search can be shared and reloaded. */
import { useEffect, useRef, useState } from 'preact/hooks'
import { statusTones } from '../../components/layout.tsx'
import { useRemembered } from '../../state/remembered.ts'
import { linkTo, replaceRoute } from '../../state/route.ts'

export type Filter = Readonly<Record<'id' | 'key' | 'tenant' | 'command' | 'status' | 'code', string | undefined>>

/** This choice of the status filter shows a list of its own. Only that list has the filter `code`. */
export const rejectedFollowUp = 'rejected follow-up'

const typingPauseMs = 300

/** The link to the list with its last filters. */
export const useListLink = () => useRemembered('list', () => linkTo('commands'))

export function Filters({ filter, names }: { readonly filter: Filter; readonly names: readonly string[] }) {
  const change = (name: keyof Filter) => (value: string) => replaceRoute('commands', { ...filter, [name]: value })
  const changeId = (text: string): void => {
    // The log names a command as command/tenant/id.
    const [, command = '', tenant, id] = /^([^/]+)\/([^/ ]+)(?: \d+)?\/(.+)$/.exec(text) ?? []
    replaceRoute('commands', names.includes(command) ? { command, tenant, id } : { ...filter, id: text })
  }
  return (
    <search class="filters">
      <TextFilter label="Id" hint="The idempotency key" value={filter.id} onChange={changeId} />
      <TextFilter label="Key" hint="Any key" value={filter.key} onChange={change('key')} />
      <TextFilter label="Tenant" hint="Any tenant" value={filter.tenant} onChange={change('tenant')} />
      <ListFilter label="Command" hint="Any command" options={names} value={filter.command} onChange={change('command')} />
      <ListFilter
        label="Status"
        hint="Any outcome"
        options={[...Object.keys(statusTones), rejectedFollowUp]}
        value={filter.status}
        onChange={change('status')}
      />
    </search>
  )
}

interface FilterProps {
  readonly label: string
  /** Shown while the filter is empty. */
  readonly hint: string
  readonly value: string | undefined
  onChange(value: string): void
}

export function TextFilter({ label, hint, value = '', onChange }: FilterProps) {
  /** The text that has been typed, but not searched for yet. */
  const [draft, setDraft] = useState<string | null>(null)
  const latest = useRef(onChange)
  latest.current = onChange
  useEffect(() => {
    if (draft === null) return
    // Pasted text often has spaces around it. They stay in the field, because the next character may still follow.
    if (draft.trim() === value) return draft === value ? setDraft(null) : undefined
    const timer = setTimeout(() => latest.current(draft.trim()), typingPauseMs)
    return () => clearTimeout(timer)
  }, [draft, value])
  return (
    <label class="field">
      <span>{label}</span>
      <input
        type="search"
        spellcheck={false}
        autocapitalize="off"
        placeholder={hint}
        value={draft ?? value}
        onInput={(event) => setDraft(event.currentTarget.value)}
        onBlur={() => {
          if (draft !== null && draft.trim() !== value) onChange(draft.trim())
          setDraft(null)
        }}
      />
    </label>
  )
}

function ListFilter({ label, hint, options, value = '', onChange }: FilterProps & { readonly options: readonly string[] }) {
  return (
    <label class="field">
      <span>{label}</span>
      <select value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        <option value="">{hint}</option>
        {options.map((option) => (
          <option key={option} value={option}>
            {option}
          </option>
        ))}
      </select>
    </label>
  )
}
