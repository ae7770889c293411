// @ts-check
// What the browser keeps: the API key, the operator's name, and this tab's operations.

/**
 * One value in the browser's storage. If the browser denies access to it, the value lasts until the page is reloaded.
 * @param {'localStorage' | 'sessionStorage'} area
 * @param {string} name
 */
function storedValue(area, name) {
  /** @type {string | null} */
  let fallback = null;
  return {
    get() {
      try {
        return window[area].getItem(name) ?? fallback;
      } catch {
        return fallback;
      }
    },
    /** @param {string | null} value */
    set(value) {
      try {
        if (value === null) window[area].removeItem(name);
        else window[area].setItem(name, value);
        fallback = null;
      } catch {
        fallback = value;
      }
    },
  };
}

const tabKey = storedValue('sessionStorage', 'qdrant-cluster-key');
const rememberedKey = storedValue('localStorage', 'qdrant-cluster-remembered-key');
const operatorName = storedValue('localStorage', 'qdrant-cluster-operator');
const savedOperations = storedValue('sessionStorage', 'qdrant-cluster-operations');

const apiKey = () => tabKey.get() ?? rememberedKey.get();

/**
 * @param {string | null} key
 * @param {boolean} remember
 */
function setApiKey(key, remember) {
  tabKey.set(remember ? null : key);
  rememberedKey.set(remember ? key : null);
}

/** A browser can still hold the key that the page of 0.2.0 stored without asking. Moves such a key to this tab. */
function migrateApiKey() {
  const earlier = storedValue('localStorage', 'qdrant-cluster-key');
  if (apiKey() === null) tabKey.set(earlier.get());
  earlier.set(null);
}
