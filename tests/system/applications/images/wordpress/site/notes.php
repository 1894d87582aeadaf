<?php
// The test's way in. A note is a post with an upload, and is listed only if it has both.
require __DIR__ . '/wp-load.php';
// Of two requests that create the month's directory at once, WordPress fails one.
add_filter('option_uploads_use_yearmonth_folders', '__return_false');

function add_note($number) {
    $upload = wp_upload_bits("$number.txt", null, $number);
    $post = ['post_title' => $number, 'post_content' => $upload['file'], 'post_status' => 'publish'];
    if ($upload['error'] || !wp_insert_post($post)) {
        http_response_code(500);
    }
    return $upload['error'] ?: $number;
}

function list_notes() {
    $is_whole = fn($post) => is_file($post->post_content) && file_get_contents($post->post_content) === $post->post_title;
    return implode(' ', array_column(array_filter(get_posts(['numberposts' => -1]), $is_whole), 'post_title'));
}

$answer = match ($_SERVER['PATH_INFO']) {
    '/add' => add_note($_GET['number']),
    '/list' => list_notes(),
    '/version' => file_get_contents('/version'),
};
header('Content-Length: ' . strlen($answer));
echo $answer;
