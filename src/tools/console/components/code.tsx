/** A block of code or data, with a button that copies it. */
import { useRef, useState } from 'preact/hooks'
import { indentJson } from '../format.ts'
import { Icon } from './icon.tsx'

/** Longer text is not coloured, because each coloured word is an element. */
const colouredCharactersMax = 20_000
/** Matches a quoted text with the colon that makes it a member's name, a number, or a literal. */
const jsonToken = /("(?:[^"\\]|\\.)*":?|-?\b\d[\d.e+-]*|\b(?:true|false|null)\b)/

export function Code({ label, text, isJson = false }: { readonly label: string; readonly text: string; readonly isJson?: boolean }) {
  const [isCopied, setCopied] = useState(false)
  const block = useRef<HTMLPreElement>(null)
  const shown = isJson ? indentJson(text) : text
  const copy = async (): Promise<void> => {
    await navigator.clipboard.writeText(shown)
    setCopied(true)
    setTimeout(() => setCopied(false), 1_500)
  }
  // A page on plain HTTP has no access to the clipboard. Select the text instead, so that the operator can copy it.
  const select = (): void => getSelection()?.selectAllChildren(block.current as Node)
  return (
    <div class={isJson ? 'code json' : 'code'}>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll the block. */}
      <pre ref={block} tabIndex={0}>
        {isJson && shown.length <= colouredCharactersMax ? shown.split(jsonToken).map(colour) : shown}
      </pre>
      <button
        type="button"
        class="button quiet"
        aria-label={isCopied ? 'Copied' : `Copy ${label}`}
        onClick={() => void copy().catch(select)}
      >
        <Icon name={isCopied ? 'check' : 'copy'} />
      </button>
    </div>
  )
}

/** `split` puts the matches at the odd indexes. */
function colour(part: string, index: number) {
  if (index % 2 === 0) return part
  return <span class={part.endsWith(':') ? 'name' : part.startsWith('"') ? 'text' : 'literal'}>{part}</span>
}
