"""The headers and order statuses of WooCommerce's exports, which are in the language of the shop that wrote them.

The languages are German, French, Spanish, Italian, Dutch and Portuguese. Alternatives are separated by ``|``.
"""

from collections.abc import Mapping

from shop_sm.order_status import Status

CURRENCY_HEADERS = "currency|currency code|order currency|price currency|Währung|Devise|Moneda|Valuta|Moeda"
CUSTOMER_WORDS = ("customer", "client", "cust", "buyer")
ID_WORDS = ("id", "number", "no", "nr", "num", "code", "key", "uuid", "user id", "ref")
CUSTOMER_ID_HEADERS = (
    "|".join(f"{who} {what}|{what} {who}" for who in CUSTOMER_WORDS for what in ID_WORDS)
    + "|Kundennummer|Kunden-Nr|Kunden-ID|Numéro de client|Número de cliente|ID de cliente|ID cliente|Codice cliente"
    "|Klantnummer|ID do cliente"
)
PRODUCT_HEADERS = {
    "type": "Typ|Tipo",
    "sku": "Artikelnummer|UGS|COD|REF",
    "name": "Nom|Nombre|Nome|Naam",
    "price": "Regulärer Preis|Normaler Preis|Tarif régulier|Precio normal|Prezzo di listino|Reguliere prijs"
    "|Normale prijs|Preço|Preço normal",
    "sale_price": "Angebotspreis|Tarif promo|Precio rebajado|Prezzo in offerta|Actieprijs|Aanbiedingsprijs"
    "|Preço promocional",
    "sale_starts": "Datum, an dem Angebotspreis beginnt|Date de début de promo|Día en que empieza el precio rebajado"
    "|Data di partenza del prezzo in saldo|Startdatum actieprijs|Data de preço promocional começa em",
    "sale_ends": "Datum, an dem Angebotspreis endet|Date de fin de promo|Día en que termina el precio rebajado"
    "|Termine data del prezzo di vendita|Einddatum actieprijs|Data de preço promocional termina em",
    "stock": "Bestand|Lager|Lagerbestand|Inventario|Magazzino|Voorraad|Estoque",
    "status": "Veröffentlicht|Publié|Publicado|Pubblicato|Gepubliceerd",
    "picture_url": "Bilder|Imágenes|Immagine|Immagini|Afbeeldingen|Imagens",
    "parent": "Übergeordnetes Produkt|Superior|Genitore|Hoofd|Ascendente",
    "backorders": "Lieferrückstände erlaubt?|Autoriser les commandes de produits en rupture ?"
    "|¿Permitir reservas de productos agotados?|Abilita gli ordini arretrati?|Nabestellingen toestaan?",
}
ORDER_HEADERS = {
    "order": "Bestellnummer|Numéro de commande|Número de pedido|Número del pedido|Numero ordine|Bestelnummer"
    "|Número do pedido",
    "date": "Bestelldatum|Date de commande|Date de la commande|Fecha del pedido|Fecha de pedido|Data ordine"
    "|Besteldatum|Data do pedido|Datum|Fecha",
    "sku": "Artikelnummer|UGS",
    "quantity": "Menge|Anzahl|Quantité|Cantidad|Quantità|Aantal|Quantidade",
    "price": "Preis|Prix|Precio|Prezzo|Prijs|Preço|Einzelpreis|Prix unitaire|Precio unitario",
    "status": "Bestellstatus|Statut|Statut de la commande|État de la commande|Estado del pedido|Stato ordine"
    "|Stato dell'ordine|Bestelstatus|Status do pedido",
}
PENDING_PAYMENT = (
    "Pending payment|Zahlung ausstehend|Ausstehende Zahlung|Attente paiement|En attente de paiement|Pendiente de pago"
    "|In attesa di pagamento|In afwachting van betaling|Wachtend op betaling|Pagamento pendente"
)
DRAFT_ORDER = "Draft|Checkout draft|Auto draft|Entwurf|Brouillon|Borrador|Bozza|Concept|Rascunho"
FAILED = "Failed|Fehlgeschlagen|Échouée|Échoué|Fallido|Fallito|Mislukt|Malsucedido"
ORDER_STATUSES = {
    Status.PLACED: f"{PENDING_PAYMENT}|On hold|In Wartestellung|Wartend|En attente|En espera|In sospeso|In de wacht"
    "|Aguardando",
    Status.PAID: "Processing|In Bearbeitung|En cours|Procesando|In lavorazione|In behandeling|Processando",
    Status.DELIVERED: "Completed|Abgeschlossen|Fertiggestellt|Terminée|Terminé|Completado|Completato|Afgerond|Voltooid"
    "|Concluído",
    Status.CANCELLED: f"{DRAFT_ORDER}|{FAILED}|Storniert|Abgebrochen|Annulée|Annulé|Cancelado|Annullato|Geannuleerd",
    Status.REFUNDED: "Rückerstattet|Erstattet|Remboursée|Remboursé|Reembolsado|Rimborsato|Terugbetaald",
}


def translated(columns: Mapping[str, str], translations: Mapping[str, str]) -> dict[str, str]:
    """Return a format's columns, with further headers, such as translated ones, after its own."""
    return {field: f"{names}|{translations.get(field, '')}".rstrip("|") for field, names in columns.items()}
